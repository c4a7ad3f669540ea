//! The `filters=` parameter of listings: `{"label":{"a=b":true}}` or, from older clients, `{"label":["a=b"]}`.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

/// Accepted values by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(pub BTreeMap<String, Vec<String>>);

impl Filters {
    pub fn get(&self, key: &str) -> &[String] {
        self.0.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns true if there is no filter `key`, or if `matches` accepts one of its values.
    pub fn any(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        let values = self.get(key);
        values.is_empty() || values.iter().any(|v| matches(v))
    }

    /// Returns true if the labels satisfy all filters `key`, each of which is `name` or `name=value`.
    pub fn labels_match(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.get(key).iter().all(|want| match want.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|have| have == value),
            None => labels.contains_key(want),
        })
    }

    /// Fails for a key that is not accepted, with Docker's error.
    pub fn validate(&self, accepted: &[&str]) -> crate::Result<()> {
        match self.0.keys().find(|key| !accepted.contains(&key.as_str())) {
            Some(key) => Err(crate::Error::invalid(format!("invalid filter '{key}'"))),
            None => Ok(()),
        }
    }
}

impl<'de> Deserialize<'de> for Filters {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Values {
            Set(BTreeMap<String, bool>),
            List(Vec<String>),
        }
        let map = BTreeMap::<String, Values>::deserialize(d)?;
        Ok(Self(
            map.into_iter()
                .map(|(key, values)| match values {
                    Values::Set(set) => (
                        key,
                        set.into_iter()
                            .filter_map(|(v, on)| on.then_some(v))
                            .collect(),
                    ),
                    Values::List(list) => (key, list),
                })
                .collect(),
        ))
    }
}
