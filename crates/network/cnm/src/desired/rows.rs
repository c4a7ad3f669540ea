use std::collections::BTreeMap;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netstate::{OwnerRows, Row};

/// Rows by owner.
pub(crate) type Rows = BTreeMap<String, Vec<Row>>;

/// Returns the owners whose rows differ, with their new rows. An owner that is gone has none.
pub(crate) fn difference(old: Rows, mut new: Rows) -> Vec<OwnerRows> {
    let mut changes = Vec::new();
    for (owner, rows) in old {
        match new.remove(&owner) {
            Some(next) if next == rows => {}
            Some(next) => changes.push((owner, next)),
            None => changes.push((owner, Vec::new())),
        }
    }
    changes.extend(new);
    changes
}

pub(super) fn default_route(v6: bool) -> IpNet {
    match v6 {
        false => Ipv4Net::default().into(),
        true => Ipv6Net::default().into(),
    }
}
