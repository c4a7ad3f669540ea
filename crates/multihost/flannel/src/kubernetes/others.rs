//! The leases of the other nodes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use crate::lease::{Attributes, Found, Leases};

/// With the time at which each node was created.
#[derive(Default)]
pub struct Others(BTreeMap<Arc<str>, (Option<Timestamp>, Found)>);

impl Others {
    /// Returns whether that was a change.
    pub fn set(&mut self, name: &str, created: Option<Timestamp>, lease: Option<Found>) -> bool {
        let new = lease.map(|lease| (created, lease));
        if self.0.get(name) == new.as_ref() {
            return false;
        }
        match new {
            Some(new) => self.0.insert(name.into(), new),
            None => self.0.remove(name),
        };
        true
    }

    /// A node with the MAC or WireGuard key of another would get that one's packets. So the oldest node keeps it.
    pub fn leases(&self) -> Leases {
        let mut nodes = Vec::from_iter(&self.0);
        nodes.sort_by_key(|(_, (created, _))| *created);
        let mut owners = HashMap::with_capacity(nodes.len());
        let mut leases = Leases::new();
        for (name, (_, found)) in nodes {
            let mut checked = found.clone();
            for (v6, attributes) in found
                .iter()
                .flat_map(|lease| [false, true].map(|v6| (v6, &lease.attributes)))
            {
                let (Some(identity), public) = (identity(attributes, v6), attributes.public(v6))
                else {
                    continue;
                };
                let (owner, address) = *owners.entry((v6, identity)).or_insert((name, public));
                if address != public {
                    checked = Err(format!("it has the same MAC or key as node {owner}"));
                }
            }
            leases.insert(name.clone(), checked);
        }
        leases
    }
}

/// The same bytes for each way to write a MAC.
fn identity(attributes: &Attributes, v6: bool) -> Option<Vec<u8>> {
    let data: &Value = if v6 {
        &attributes.data_v6
    } else {
        &attributes.data
    };
    let mac = data["vtepmac"].as_str().and_then(netstate::Mac::parse);
    mac.map(|mac| mac.0.into())
        .or_else(|| data["publickey"].as_str().map(Into::into))
}
