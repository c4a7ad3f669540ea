//! Internals that the fuzz targets need. Not for other users.

use ipnet::IpNet;
use netstate::{Row, SecretKey};

use crate::choice::{Choice, choose};
use crate::config::NetworkConfig;
use crate::key::KeyPair;
use crate::kubernetes::api;
use crate::kubernetes::node::Prefix;
use crate::kubernetes::others::Others;
use crate::lease::Lease;
use crate::rows::{Local, PublicAddresses, Site};
use crate::underlay::Underlay;

/// What a host does with the contents of the store, and with events of Kubernetes' nodes: the subnets that it leases, and its rows.
pub fn join(
    config: &str,
    leases: &[(&str, &str)],
    events: &[&str],
) -> Option<(Vec<IpNet>, Vec<Row>)> {
    let addresses = ["192.0.2.1/24", "2001:db8::1/64"];
    let underlay = Underlay {
        link: "eth0".into(),
        mtu: 1500,
        addresses: addresses.iter().filter_map(|ip| ip.parse().ok()).collect(),
        ..Underlay::default()
    };
    let key = KeyPair {
        private: SecretKey([1; 32]),
        public: [2; 32],
    };
    let config = NetworkConfig::parse(config).ok()?;
    let local = Local {
        is_first: true,
        underlay,
        public: PublicAddresses::default(),
        key: Some(key),
        macs: [None; 2],
    };
    let site = Site::new(config, local).ok()?;
    let leases = leases.iter();
    let mut leases: Vec<_> =
        { leases.filter_map(|(name, value)| Lease::parse(name, value)) }.collect();
    let (prefix, mut others) = (Prefix::new("a.b").ok()?, Others::default());
    for event in events {
        if let Ok(api::Event::Added(node)) = api::decode(event.as_bytes()) {
            others.set(&node.metadata.name, None, node.lease(&prefix, &site.config));
        }
    }
    leases.extend(
        others
            .leases()
            .values()
            .flatten()
            .map(|lease| Lease::clone(lease)),
    );
    let choice = choose(&site.config, &leases, &site.attributes, None, |_| 0);
    let Ok(Choice::Take(own) | Choice::Keep(own)) = choice else {
        return None;
    };
    let mut rows = site.own_rows(own);
    let peers = leases
        .iter()
        .filter_map(|lease| site.peer_rows(lease, |_| Some("eth0".into())).ok());
    rows.extend(peers.flatten());
    site.tunnel(leases.iter());
    Some((own.iter().collect(), rows))
}
