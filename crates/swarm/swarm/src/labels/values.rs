//! The values of the labels, and their text.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// More than a node reports.
const MAX_JSON: usize = 4096;
const MAX_NETWORKS: usize = 256;

/// The text is JSON unless a type says otherwise.
pub trait Value: Serialize + DeserializeOwned {
    fn decode(text: &str) -> Option<Self> {
        if text.len() > MAX_JSON {
            return None;
        }
        serde_json::from_str(text).ok()
    }

    /// Keeps the fields of the `stored` text that only a later release knows.
    fn encode(&self, stored: &str) -> String {
        let known = serde_json::to_vec(self).unwrap_or_default();
        String::from_utf8(disk::json::keep_unknown::<Self>(known, stored.as_bytes()))
            .unwrap_or_default()
    }
}

impl Value for bool {}
impl Value for u16 {}
impl Value for u64 {}
impl Value for Switch {}
impl Value for Report {}

impl Value for String {
    fn decode(text: &str) -> Option<Self> {
        (text.len() <= MAX_JSON).then(|| text.to_owned())
    }

    fn encode(&self, _: &str) -> String {
        self.clone()
    }
}

impl Value for BTreeSet<String> {
    fn decode(text: &str) -> Option<Self> {
        Some(text.split(',').map(str::to_owned).collect())
    }

    fn encode(&self, _: &str) -> String {
        Vec::from_iter(self.iter().map(String::as_str)).join(",")
    }
}

impl Value for Vec<IpNet> {
    fn decode(text: &str) -> Option<Self> {
        Some(
            text.split(',')
                .take(MAX_NETWORKS)
                .filter_map(|network| network.parse().ok())
                .collect(),
        )
    }

    fn encode(&self, _: &str) -> String {
        Vec::from_iter(self.iter().map(IpNet::to_string)).join(",")
    }
}

/// Whether a node whose certificate has expired may get a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Approval {
    Waiting,
    Approved,
}

impl Value for Approval {
    fn decode(text: &str) -> Option<Self> {
        [Self::Waiting, Self::Approved]
            .into_iter()
            .find(|value| value.encode("") == text)
    }

    fn encode(&self, _: &str) -> String {
        match self {
            Self::Waiting => "waiting".into(),
            Self::Approved => "approved".into(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    #[default]
    Off,
    /// Nodes run the tunnel and accept packets from it, but send outside of it.
    Standby,
    /// Overlay networks and gossip use only the tunnel.
    On,
}

/// The state of `pontoon swarm anywhere`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Switch {
    pub phase: Phase,
    /// The tunnel's UDP port on every node.
    pub port: u16,
    /// The relays' port for nodes whose UDP is blocked.
    pub tcp_port: u16,
}

/// A node's own statement about its tunnel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The public X25519 key.
    #[serde(with = "hex_key")]
    pub key: [u8; 32],
    pub advertise: IpAddr,
    pub data_path: IpAddr,
    /// Why its containers reach no other node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Its tunnel has not worked yet since its daemon started.
    #[serde(default)]
    pub is_starting: bool,
    /// The public addresses of a manager that advertises a private one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public: Vec<IpAddr>,
    /// Tells a host from its clones, and changes at each boot. 0.4.0 has none.
    pub boot: Option<String>,
}

pub(crate) mod hex_key {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(key: &[u8; 32], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hex::encode(key))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<[u8; 32], D::Error> {
        hex::FromHex::from_hex(String::deserialize(from)?).map_err(D::Error::custom)
    }
}
