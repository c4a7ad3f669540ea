//! The VTEPs of this node and of the others, on the hosts and in the tunnel.

use std::collections::BTreeMap;
use std::net::IpAddr;

use swarm::anywhere::Directory;
use tunnel::device::is_inside;

use crate::addresses::{Addresses, Chooser, Followed};

pub async fn set_on_host(networks: &cnm::Controller, addresses: &Addresses, followed: &Followed) {
    let vtep = addresses.data_path;
    if vtep != addresses.local {
        return networks.set_vtep(Some(vtep)).await;
    }
    let named = match followed.chosen_by {
        // Older releases did not store whether the user named the interface.
        Chooser::User | Chooser::Unknown => followed.data_path.as_deref(),
        Chooser::Node => None,
    };
    networks.set_own_vtep(vtep, named).await;
}

/// Returns a function from a node's VTEP to the one that it has after a move into the tunnel or out
/// of it. A private address that several nodes have leads to none of them.
pub fn translation(
    directory: &Directory,
    into_tunnel: bool,
) -> impl Fn(IpAddr) -> Option<IpAddr> + use<> {
    let mut on_hosts = BTreeMap::<IpAddr, Vec<IpAddr>>::new();
    for member in directory.members.values() {
        if let Some(data_path) = member.endpoints.first() {
            on_hosts
                .entry(*data_path)
                .or_default()
                .push(member.address().into());
        }
    }
    let mut counterparts = BTreeMap::new();
    for (outside, members) in on_hosts {
        if let [inside] = members[..]
            && !is_inside(outside)
        {
            counterparts.extend([(outside, inside), (inside, outside)]);
        }
    }
    move |vtep| {
        if is_inside(vtep) == into_tunnel {
            return Some(vtep);
        }
        counterparts.get(&vtep).copied()
    }
}

#[cfg(test)]
mod tests {
    use swarm::anywhere::Member;

    use super::*;

    #[test]
    fn only_a_vtep_of_exactly_one_node_is_translated() {
        let mut directory = Directory::default();
        for (number, data_path) in [(1, "192.0.2.1"), (2, "192.168.0.2"), (3, "192.168.0.2")] {
            let member = Member {
                name: String::new(),
                number,
                key: [0; 32],
                endpoints: vec![data_path.parse().unwrap()],
                manager: false,
                relay: false,
                behind_nat: false,
            };
            directory.members.insert(number.to_string(), member);
        }
        for (into_tunnel, vtep, expected) in [
            (true, "192.0.2.1", "240.67.0.1"),
            (true, "240.67.0.2", "240.67.0.2"),
            (true, "192.168.0.2", "none"),
            (false, "240.67.0.1", "192.0.2.1"),
            (false, "240.67.0.2", "none"),
            (false, "240.67.0.9", "none"),
        ] {
            let found = translation(&directory, into_tunnel)(vtep.parse().unwrap());
            assert_eq!(found, expected.parse().ok(), "{vtep}");
        }
    }
}
