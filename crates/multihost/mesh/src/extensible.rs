//! Lets records of newer releases pass through this one.
//!
//! A record keeps the fields that this release does not know. One with a `pontoon_format` above 1
//! would be misread, so it is left out: the hosts that understand it exchange it themselves.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use tracing::warn;

/// The format of the records of hosts and networks.
const FORMAT: u64 = 1;

/// Fields that this release does not know. More of them are greater, so that a record wins over a
/// copy from which an older host has dropped some.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownFields(BTreeMap<String, Value>);

impl Ord for UnknownFields {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |fields: &Self| (fields.0.len(), serde_json::to_string(&fields.0).ok());
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for UnknownFields {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Reads a map of records, without those of a newer format.
pub fn readable<'de, D, K, V>(deserializer: D) -> Result<BTreeMap<K, V>, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de> + Ord,
    V: DeserializeOwned,
{
    let mut records = BTreeMap::<K, Value>::deserialize(deserializer)?;
    let count = records.len();
    let is_readable = |format: u64| format <= FORMAT;
    records.retain(|_, record| record["pontoon_format"].as_u64().is_none_or(is_readable));
    if records.len() < count {
        let count = count - records.len();
        warn!(
            count,
            "ignoring hosts or networks of the mesh that have a newer format: upgrade this host"
        );
    }
    let read = |(id, record)| Ok((id, V::deserialize(record).map_err(D::Error::custom)?));
    records.into_iter().map(read).collect()
}
