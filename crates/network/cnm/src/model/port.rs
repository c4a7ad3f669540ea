use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A published port as the user asked for it, or several in sequence (`-p 8000-8009:80-89`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Publish {
    /// tcp, udp, sctp
    pub protocol: String,
    /// The container's first port.
    pub target: u16,
    /// Number of ports. More than one only if each has a fixed host port, the first of which is in `host`.
    pub count: u16,
    /// As the user wrote it; empty for the default.
    pub host_ip: String,
    /// The first and last host port to choose from; `None` for any.
    pub host: Option<(u16, u16)>,
}

impl Publish {
    pub(crate) fn is_exact(&self) -> bool {
        self.host.is_some_and(|(first, last)| first == last)
    }
}

/// Published ports with the host ports that they got, in sequence on both sides.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Mapping {
    /// tcp, udp, sctp
    pub protocol: String,
    /// The container's first port.
    pub target: u16,
    pub host_ip: IpAddr,
    /// The first host port. `None`: the container is reached at its own address.
    pub host_port: Option<u16>,
    /// Number of ports, at least one. Neither side exceeds port 65535.
    #[serde(default = "one")]
    pub count: u16,
}

fn one() -> u16 {
    1
}

impl Mapping {
    pub fn last_target(&self) -> u16 {
        self.target.saturating_add(self.count.saturating_sub(1))
    }

    /// Whether both have the same host ports, at addresses of one family.
    pub(crate) fn has_ports_of(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.host_ports() == other.host_ports()
            && self.host_ip.is_ipv6() == other.host_ip.is_ipv6()
    }

    /// The first and last host port.
    pub fn host_ports(&self) -> Option<(u16, u16)> {
        let first = self.host_port?;
        Some((first, first.saturating_add(self.count.saturating_sub(1))))
    }
}
