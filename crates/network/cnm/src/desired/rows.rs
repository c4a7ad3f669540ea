use std::collections::BTreeMap;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netstate::{OwnerRows, Row};

use crate::model::Network;
use crate::state::State;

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

/// Gives the nftables tables of these rows another name.
pub fn move_to_table<'a>(rows: impl Iterator<Item = &'a mut Row>, name: &str) {
    for row in rows {
        let table = match row {
            Row::NftTable(table) => table,
            Row::NftChain(chain) => &mut chain.table,
            Row::NftSet(set) => &mut set.table,
            Row::NftElement(element) => &mut element.table,
            Row::NftRule(rule) => &mut rule.table,
            _ => continue,
        };
        table.name = name.into();
    }
}

pub(super) fn default_route(v6: bool) -> IpNet {
    match v6 {
        false => Ipv4Net::default().into(),
        true => Ipv6Net::default().into(),
    }
}

pub(crate) fn network_owner(id: &str) -> String {
    format!("network/{id}")
}

/// Rows of a network itself. Those of on-demand networks are part of each endpoint's.
pub(crate) fn network_rows(state: &State, network: &Network) -> OwnerRows {
    let rows = match state.driver(network) {
        Ok(driver) if !driver.capability().on_demand && !network.config_only => {
            driver.network_rows(network, &state.host)
        }
        _ => Vec::new(),
    };
    (network_owner(&network.id), rows)
}
