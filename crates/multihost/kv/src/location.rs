//! Where a store is.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Etcd,
    /// The same servers, by the older version of their API.
    EtcdV2,
    Consul,
    ZooKeeper,
}

impl Kind {
    /// Schemes and default ports.
    const ALL: [(&str, Self, u16); 4] = [
        ("etcd", Self::Etcd, 2379),
        ("etcd2", Self::EtcdV2, 2379),
        ("consul", Self::Consul, 8500),
        ("zk", Self::ZooKeeper, 2181),
    ];
}

/// A store's address as text: `etcd://host:port,host:port/prefix`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub kind: Kind,
    /// Each `host:port`.
    pub servers: Vec<String>,
    /// Without slashes at its ends.
    pub prefix: String,
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let refuse = |reason: &str| Error::Refused(format!("address {text}: {reason}"));
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| refuse("expected something like etcd://host:2379/prefix"))?;
        let (_, kind, port) = Kind::ALL
            .into_iter()
            .find(|(name, ..)| *name == scheme)
            .ok_or_else(|| refuse("this kind of store is not known"))?;
        let (servers, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let with_port = |server: &str| match host_port::split_optional(server.trim()) {
            Ok(("", _)) => Err(refuse("a host is missing")),
            Ok((host, given)) => Ok(host_port::join(host, given.unwrap_or(port))),
            Err(error) => Err(Error::Refused(error.to_string())),
        };
        let servers = servers.split(',').map(with_port).collect::<Result<_>>()?;
        Ok(Self {
            kind,
            servers,
            prefix: prefix.trim_matches('/').to_owned(),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = Kind::ALL.iter().find(|(_, kind, _)| *kind == self.kind);
        let scheme = kind.map_or("", |(name, ..)| *name);
        write!(f, "{scheme}://{}", self.servers.join(","))?;
        match self.prefix.as_str() {
            "" => Ok(()),
            prefix => write!(f, "/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_like_dockers() {
        let check = |text: &str, expected: &str| {
            let location = text.parse::<Location>();
            assert_eq!(
                location.map_or_else(|e| e.to_string(), |l| l.to_string()),
                expected
            );
        };
        check("etcd://a:1,b/x/y/", "etcd://a:1,b:2379/x/y");
        check("zk://a", "zk://a:2181");
        check("etcd://[::1],[::2]:4", "etcd://[::1]:2379,[::2]:4");
        for wrong in [
            "a:1",
            "file:///x",
            "etcd://",
            "etcd://a,,b",
            "zk://a:x",
            "zk://::1",
        ] {
            assert!(wrong.parse::<Location>().is_err(), "{wrong}");
        }
    }
}
