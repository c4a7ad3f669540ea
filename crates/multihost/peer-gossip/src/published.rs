//! Works out which entries of this node have to change in gossip, from what is published to what should be.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use gossip::Gossip;
use peers::{LocalEndpoint, LocalEndpoints};

use crate::records::{
    IDENTITIES, NAMES, PEERS, disabled, identity_record, is_disabled, name_record, peer_record,
};

/// This node's endpoints by network and id, with the values of their entries by table.
pub type Published = BTreeMap<String, BTreeMap<String, (LocalEndpoint, Values)>>;
type Values = BTreeMap<&'static str, Bytes>;

#[derive(Debug, PartialEq)]
enum Step {
    Join(String),
    Leave(String),
    Set(String, &'static str, String, Bytes),
    Delete(String, &'static str, String),
}

pub async fn publish(
    gossip: &Gossip,
    published: &mut Published,
    local: &LocalEndpoints,
    vtep: IpAddr,
) {
    for step in steps(published, local, vtep) {
        match step {
            Step::Join(network) => gossip.join_network(&network).await,
            Step::Leave(network) => gossip.leave_network(&network).await,
            Step::Set(network, table, key, value) => {
                gossip.set_entry(&network, table, &key, value).await;
            }
            Step::Delete(network, table, key) => {
                gossip.delete_entry(&network, table, &key).await;
            }
        }
    }
}

/// Returns the steps that publish `local`, and updates `published`.
fn steps(published: &mut Published, local: &LocalEndpoints, vtep: IpAddr) -> Vec<Step> {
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
        for (id, (_, values)) in have.extract_if(.., |id, _| !endpoints.contains_key(id)) {
            steps.extend(changes(network, &id, &values, &Values::new()));
        }
        for (id, endpoint) in endpoints {
            if have.get(id).is_some_and(|(known, _)| known == endpoint) {
                continue;
            }
            let (_, old) = have.remove(id).unzip();
            let old = old.unwrap_or_default();
            let peer = endpoint
                .tunnelled
                .then(|| (PEERS, peer_record(endpoint, vtep)));
            let name = match &endpoint.record {
                Some(record) => Some(name_record(record, false)),
                // The task drains. Docker's nodes keep its connections and open no new ones.
                None => old.get(NAMES).map(disabled),
            };
            let new: Values = peer
                .into_iter()
                .chain(name.map(|name| (NAMES, name)))
                .chain(
                    endpoint
                        .identity
                        .iter()
                        .map(|own| (IDENTITIES, identity_record(own))),
                )
                .collect();
            steps.extend(changes(network, id, &old, &new));
            have.insert(id.clone(), (endpoint.clone(), new));
        }
    }
    steps
}

fn changes(network: &str, id: &str, old: &Values, new: &Values) -> Vec<Step> {
    let delete = |table: &&'static str| Step::Delete(network.to_owned(), table, id.to_owned());
    let mut steps: Vec<Step> = old
        .keys()
        .filter(|table| !new.contains_key(*table))
        .map(delete)
        .collect();
    for (table, value) in new {
        match old.get(table) {
            Some(old) if old == value => continue,
            Some(_) if *table == IDENTITIES => {}
            // Docker ignores updates of a name record, except one that disables it. Others have to delete it first.
            Some(_) if *table != NAMES || !is_disabled(value) => steps.push(delete(table)),
            _ => {}
        }
        steps.push(Step::Set(
            network.to_owned(),
            table,
            id.to_owned(),
            value.clone(),
        ));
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
