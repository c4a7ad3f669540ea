//! Where an endpoint on another host is.

use std::net::IpAddr;

use ipnet::IpNet;
use packet_types::Mac;
use serde::{Deserialize, Serialize};

/// The tunnel endpoint and MAC address through which addresses on another host are reached.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RemoteEndpoint {
    /// Addresses that are reached through it: a /32 (and a /128) for a container, a /24 for another host's whole subnet.
    pub destinations: Vec<IpNet>,
    #[serde(with = "mac_text")]
    pub mac: Mac,
    /// Address of the other host's tunnel endpoint.
    pub vtep: IpAddr,
    /// Logical time of the announcement. If two peers claim an address, the later one has it.
    #[serde(default)]
    pub announced: u64,
    /// The other host runs Docker's daemon.
    #[serde(default)]
    pub runs_docker: bool,
    /// The other host runs Pontoon, but wants packets of encrypted networks in Docker's format.
    #[serde(default)]
    pub docker_esp: bool,
}

/// What a [`RemoteEndpoint`] says of its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteHost {
    pub vtep: IpAddr,
    pub runs_docker: bool,
    pub docker_esp: bool,
}

impl RemoteEndpoint {
    pub fn host(&self) -> RemoteHost {
        RemoteHost {
            vtep: self.vtep,
            runs_docker: self.runs_docker,
            docker_esp: self.docker_esp,
        }
    }

    /// A container at these addresses; prefix lengths that come with them are the subnet's and do not count.
    pub fn container(addresses: impl IntoIterator<Item = IpNet>, mac: Mac, vtep: IpAddr) -> Self {
        let mut destinations: Vec<IpNet> = addresses.into_iter().map(|a| a.addr().into()).collect();
        destinations.shrink_to_fit();
        Self {
            destinations,
            mac,
            vtep,
            announced: 0,
            runs_docker: false,
            docker_esp: false,
        }
    }
}

/// Writes a MAC address as text, `02:42:0a:00:00:03` (for serde's `with`).
pub mod mac_text {
    use packet_types::Mac;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(mac: &Mac, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(mac)
    }
    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Mac, D::Error> {
        let text = String::deserialize(d)?;
        Mac::parse(&text)
            .ok_or_else(|| serde::de::Error::custom(format!("not a MAC address: {text}")))
    }
}
