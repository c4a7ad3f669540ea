//! Works out which entries of this node have to change in gossip, from what is published to what should be.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use peers::LocalEndpoints;

use crate::records::{NAMES, PEERS, disabled, is_disabled, name_record, peer_record};

/// Values of this node's entries, by network, then by table and key.
pub type Published = BTreeMap<String, BTreeMap<(&'static str, String), Bytes>>;

#[derive(Debug, PartialEq)]
pub enum Step {
    Join(String),
    Leave(String),
    Set(String, &'static str, String, Bytes),
    Delete(String, &'static str, String),
}

/// Returns the steps that publish `local`, and updates `published`.
pub fn steps(published: &mut Published, local: &LocalEndpoints, vtep: IpAddr) -> Vec<Step> {
    let mut steps = Vec::new();
    let gone: Vec<_> = published
        .keys()
        .filter(|n| !local.networks.contains_key(*n))
        .cloned()
        .collect();
    for network in gone {
        published.remove(&network);
        steps.push(Step::Leave(network));
    }
    for (network, endpoints) in &local.networks {
        let have = published.entry(network.clone()).or_insert_with(|| {
            steps.push(Step::Join(network.clone()));
            BTreeMap::new()
        });
        let mut want = BTreeMap::new();
        for (id, endpoint) in endpoints {
            if endpoint.tunnelled {
                want.insert((PEERS, id.clone()), peer_record(endpoint, vtep));
            }
            let key = (NAMES, id.clone());
            match &endpoint.record {
                Some(record) => {
                    want.insert(key, name_record(record, false));
                }
                // The task drains. Docker's nodes keep its connections and open no new ones.
                None => {
                    if let Some(last) = have.get(&key) {
                        want.insert(key, disabled(last));
                    }
                }
            }
        }
        for (table, key) in have.keys().filter(|k| !want.contains_key(*k)) {
            steps.push(Step::Delete(network.clone(), table, key.clone()));
        }
        for ((table, key), value) in &want {
            match have.get(&(*table, key.clone())) {
                Some(old) if old == value => continue,
                // Docker ignores updates of a name record, except one that disables it. Others have to delete it first.
                Some(_) if *table != NAMES || !is_disabled(value) => {
                    steps.push(Step::Delete(network.clone(), table, key.clone()))
                }
                _ => {}
            }
            steps.push(Step::Set(
                network.clone(),
                table,
                key.clone(),
                value.clone(),
            ));
        }
        *have = want;
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::tests::{VTEP, endpoint};

    fn view(name: Option<&str>) -> LocalEndpoints {
        LocalEndpoints {
            networks: [("n1".into(), [("ep1".into(), endpoint(name))].into())].into(),
        }
    }

    fn words(steps: &[Step]) -> Vec<String> {
        let word = |s: &Step| match s {
            Step::Join(n) => format!("join {n}"),
            Step::Leave(n) => format!("leave {n}"),
            Step::Set(n, t, k, v) => format!(
                "set {n} {t} {k}{}",
                if *t == NAMES && is_disabled(v) {
                    " disabled"
                } else {
                    ""
                }
            ),
            Step::Delete(n, t, k) => format!("delete {n} {t} {k}"),
        };
        steps.iter().map(word).collect()
    }

    #[test]
    fn a_container_starts_drains_returns_and_stops() {
        let mut have = Published::new();
        let mut go = |v: &LocalEndpoints| words(&steps(&mut have, v, VTEP));
        assert_eq!(
            go(&view(None)),
            ["join n1", "set n1 overlay_peer_table ep1"]
        );
        assert_eq!(go(&view(Some("c1"))), ["set n1 endpoint_table ep1"]);
        assert_eq!(go(&view(Some("c1"))), [""; 0]);
        assert_eq!(go(&view(None)), ["set n1 endpoint_table ep1 disabled"]);
        assert_eq!(
            go(&view(Some("c1"))),
            ["delete n1 endpoint_table ep1", "set n1 endpoint_table ep1"]
        );
        assert_eq!(
            go(&LocalEndpoints {
                networks: [("n1".into(), BTreeMap::new())].into()
            })
            .len(),
            2
        );
        assert_eq!(go(&LocalEndpoints::default()), ["leave n1"]);
    }
}
