//! Internals that the fuzz targets need. Not for other users.

use ipnet::IpNet;
use netstate::{Row, SecretKey};

use crate::choice::{Choice, choose};
use crate::config::NetworkConfig;
use crate::key::KeyPair;
use crate::lease::Lease;
use crate::rows::{Firewall, PublicAddresses, Site};
use crate::underlay::Underlay;

/// What a host does with the contents of the store: the subnets that it leases, and its rows.
pub fn join(config: &str, leases: &[(&str, &str)]) -> Option<(Vec<IpNet>, Vec<Row>)> {
    let addresses = ["192.0.2.1/24", "2001:db8::1/64"];
    let underlay = Underlay {
        link: "eth0".into(),
        mtu: 1500,
        addresses: addresses.iter().filter_map(|ip| ip.parse().ok()).collect(),
    };
    let key = KeyPair {
        private: SecretKey([1; 32]),
        public: [2; 32],
    };
    let config = NetworkConfig::parse(config).ok()?;
    let (public, firewall) = (PublicAddresses::default(), Firewall::default());
    let site = Site::new(config, underlay, public, firewall, Some(key)).ok()?;
    let leases = leases.iter();
    let leases: Vec<_> = { leases.filter_map(|(name, value)| Lease::parse(name, value)) }.collect();
    let choice = choose(&site.config, &leases, &site.attributes, None, |_| 0);
    let Ok(Choice::Take(own) | Choice::Keep(own)) = choice else {
        return None;
    };
    let mut rows = site.own_rows(own);
    let peers = leases.iter().filter_map(|lease| site.peer_rows(lease).ok());
    rows.extend(peers.flatten());
    site.tunnel(leases.iter());
    Some((own.iter().collect(), rows))
}
