//! Fuzz target for the `mesh` crate. Whatever a host says that knows the password, the others neither panic nor keep telling each
//! other the same, and no address is given to two containers.

use std::collections::BTreeSet;

use cnm::{SharedNetwork, Subnet};
use mesh::fuzzing::Host;

/// Messages of another host, one in each line.
pub fn messages(data: &[u8]) {
    let mut host = Host::new(1);
    let subnet = |subnet: &str, vni| Subnet {
        subnet: subnet.parse().unwrap(),
        gateway: None,
        vni,
    };
    host.add_network(SharedNetwork {
        id: "a".repeat(64),
        name: "net".into(),
        subnets: vec![subnet("10.9.0.0/29", 9), subnet("fd00::/64", 0)],
        ..SharedNetwork::default()
    });
    let mut taken = BTreeSet::new();
    for (number, message) in data.split(|byte| *byte == b'\n').enumerate() {
        let _ = host.handle(message);
        for (network, addresses) in host.start_containers(&format!("c{number}")) {
            for address in addresses {
                let mut subnets = network.subnets.iter();
                assert!(subnets.any(|subnet| subnet.subnet.contains(&address)));
                assert!(taken.insert((network.id.clone(), address)), "{address}");
            }
        }
    }
    let mut other = Host::new(3);
    for _ in 0..10 {
        match (host.tell(&mut other), other.tell(&mut host)) {
            (Ok(false), Ok(false)) => return,
            (Ok(_), Ok(_)) => {}
            // It was told that the other one has been removed, or of a number that no host counts to.
            _ => return,
        }
    }
    panic!("the hosts never stop talking");
}
