//! Leases: a host's subnets and how the others reach them, as stored under `<prefix>/subnets`.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use crate::json;

/// The subnets of one host. They are the name of its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subnets {
    pub v4: Option<Ipv4Net>,
    pub v6: Option<Ipv6Net>,
}

impl Subnets {
    /// Parses a name such as `10.5.34.0-24` or `10.5.34.0-24&fc00:0:0:5::-64`.
    pub fn parse(name: &str) -> Option<Self> {
        let (v4, v6) = match name.split_once('&') {
            Some((v4, v6)) => (v4, Some(v6)),
            None => (name, None),
        };
        let (address, len) = v4.rsplit_once('-')?;
        let v4 = Ipv4Net::new(address.parse().ok()?, len.parse().ok()?).ok()?;
        let v6 = match v6.map(|v6| v6.rsplit_once('-')) {
            None => None,
            Some(None) => return None,
            Some(Some((address, len))) => {
                Some(Ipv6Net::new(address.parse().ok()?, len.parse().ok()?).ok()?)
            }
        };
        let subnets = Self {
            v4: (v4.prefix_len() > 0).then_some(v4),
            v6,
        };
        let is_usable = subnets.iter().all(|subnet| subnet == subnet.trunc());
        (is_usable && subnets.iter().next().is_some()).then_some(subnets)
    }

    pub fn overlap(&self, other: &Self) -> bool {
        self.iter()
            .any(|a| other.iter().any(|b| a.contains(&b) || b.contains(&a)))
    }

    pub fn iter(&self) -> impl Iterator<Item = IpNet> + use<> {
        let (v4, v6) = (self.v4.map(IpNet::from), self.v6.map(IpNet::from));
        v4.into_iter().chain(v6)
    }
}

/// Takes the last subnet of each IP family.
impl FromIterator<IpNet> for Subnets {
    fn from_iter<I: IntoIterator<Item = IpNet>>(all: I) -> Self {
        let mut subnets = Self { v4: None, v6: None };
        for subnet in all {
            match subnet.trunc() {
                IpNet::V4(v4) => subnets.v4 = Some(v4),
                IpNet::V6(v6) => subnets.v6 = Some(v6),
            }
        }
        subnets
    }
}

/// The last part of the lease's key.
impl Display for Subnets {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // Without IPv4, flannel writes its zero value.
        let v4 = self.v4.unwrap_or_default();
        write!(f, "{}-{}", v4.addr(), v4.prefix_len())?;
        match self.v6 {
            Some(v6) => write!(f, "&{}-{}", v6.addr(), v6.prefix_len()),
            None => Ok(()),
        }
    }
}

/// The value of a lease: the host's public addresses, and what its backend needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    #[serde(
        rename(serialize = "PublicIP", deserialize = "publicip"),
        default = "unspecified"
    )]
    pub public_ip: Ipv4Addr,
    #[serde(rename(serialize = "PublicIPv6", deserialize = "publicipv6"), default)]
    pub public_ipv6: Option<Ipv6Addr>,
    #[serde(
        rename(serialize = "BackendType", deserialize = "backendtype"),
        default,
        skip_serializing_if = "String::is_empty"
    )]
    pub backend: String,
    #[serde(
        rename(serialize = "BackendData", deserialize = "backenddata"),
        default,
        skip_serializing_if = "Value::is_null"
    )]
    pub data: Value,
    #[serde(
        rename(serialize = "BackendV6Data", deserialize = "backendv6data"),
        default,
        skip_serializing_if = "Value::is_null"
    )]
    pub data_v6: Value,
}

fn unspecified() -> Ipv4Addr {
    Ipv4Addr::UNSPECIFIED
}

impl Attributes {
    pub fn public(&self, v6: bool) -> Option<IpAddr> {
        match v6 {
            false => Some(self.public_ip.into()).filter(|ip: &IpAddr| !ip.is_unspecified()),
            true => self.public_ipv6.map(Into::into),
        }
    }

    /// Whether both describe the same host. A host is known by its public address.
    pub fn is_same_host(&self, other: &Self) -> bool {
        match self.public(false) {
            Some(public) => other.public(false) == Some(public),
            None => self.public_ipv6.is_some() && self.public_ipv6 == other.public_ipv6,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub subnets: Subnets,
    pub attributes: Attributes,
}

impl Lease {
    /// Parses an entry of the store. `name` is the last part of its key.
    pub fn parse(name: &str, value: &str) -> Option<Self> {
        Some(Self {
            subnets: Subnets::parse(name)?,
            attributes: json::decode(value).ok()?,
        })
    }
}

/// Another host's lease, or what is wrong with it.
pub type Found = Result<Arc<Lease>, String>;

/// The other hosts' leases, by their keys in etcd or the names of their nodes.
pub type Leases = BTreeMap<Arc<str>, Found>;

/// Why another host's lease cannot be used.
#[derive(Debug, Error, PartialEq)]
pub enum PeerError {
    #[error("it has backend \"{0}\", and this host has another one")]
    Backend(String),
    #[error("it has no {0}")]
    Missing(&'static str),
    #[error("its subnet overlaps this host's")]
    Overlap,
    #[error("its subnet is that of {0}, and a route to it would cut this host off")]
    Underlay(String),
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_flannel() {
        for name in [
            "10.5.34.0-24",
            "10.5.34.0-24&fc00:0:0:5::-64",
            "0.0.0.0-0&fc00::-64",
        ] {
            assert_eq!(Subnets::parse(name).unwrap().to_string(), name);
        }
        for name in [
            "",
            "10.5.34.0",
            "10.5.34.0-33",
            "10.5.34-24",
            "10.5.34.1-24",
            "0.0.0.0-0",
            "10.5.34.0-24&",
            "10.5.34.0-24&fc00::",
        ] {
            assert_eq!(Subnets::parse(name), None, "{name}");
        }
    }

    /// Values that flannel 0.5.5 to 0.28 have written.
    #[test]
    fn values_of_flannel_are_read_and_written_alike() {
        for value in [
            r#"{"PublicIP":"192.168.77.2","PublicIPv6":null,"BackendType":"vxlan","BackendData":{"VNI":1,"VtepMAC":"3e:af:fe:30:0f:b0"}}"#,
            r#"{"PublicIP":"192.168.77.1","PublicIPv6":null,"BackendType":"host-gw"}"#,
            r#"{"PublicIP":"192.168.77.1","PublicIPv6":null}"#,
        ] {
            let lease = Lease::parse("10.5.34.0-24", value).unwrap();
            assert_eq!(
                lease.attributes.public(false).unwrap().to_string(),
                value[13..25]
            );
            // Keys of the backend's data are lower case once read, and written only by their backend.
            let written = serde_json::to_string(&lease.attributes).unwrap();
            assert_eq!(written.to_lowercase(), value.to_lowercase());
        }
        let old = r#"{"PublicIP":"192.168.77.1","BackendType":"vxlan","BackendData":{"VtepMAC":"7e:75:3c:5a:50:dd"}}"#;
        assert_eq!(
            Lease::parse("10.5.34.0-24", old)
                .unwrap()
                .attributes
                .backend,
            "vxlan"
        );
        assert_eq!(Lease::parse("10.5.34.0-24", "{"), None);
    }
}
