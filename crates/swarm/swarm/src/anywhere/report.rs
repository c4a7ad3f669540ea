//! A node's own statement about its tunnel. It arrives over mutual TLS, which binds the key to the
//! node's certificate.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use swarm_wire::pb;

pub(super) const LABEL: &str = "pontoon.anywhere.tunnel";
const MAX_LABEL: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The public X25519 key.
    #[serde(with = "hex_key")]
    pub key: [u8; 32],
    pub advertise: IpAddr,
    pub data_path: IpAddr,
}

impl Report {
    /// Returns the engine label for the node's description.
    pub fn label(&self) -> (String, String) {
        let text = serde_json::to_string(self).unwrap_or_default();
        (LABEL.to_owned(), text)
    }

    /// Returns `None` for nodes of Docker and of releases without the tunnel.
    pub fn of(node: &pb::Node) -> Option<Self> {
        Self::read(node.description.as_ref()?)
    }

    pub(super) fn read(description: &pb::NodeDescription) -> Option<Self> {
        let text = description.engine.as_ref()?.labels.get(LABEL);
        serde_json::from_str(text.filter(|text| text.len() <= MAX_LABEL)?).ok()
    }

    /// Returns the source address of a worker's session, if it is a router's.
    pub(super) fn nat_address(&self, node: &pb::Node) -> Option<IpAddr> {
        let seen: IpAddr = node.status.as_ref()?.addr.parse().ok()?;
        if node.role() == pb::NodeRole::Manager || [self.advertise, self.data_path].contains(&seen)
        {
            return None;
        }
        // The session may leave by another interface than the advertised one.
        let is_own = crate::allocator::reported_networks(node).any(|net| net.contains(&seen));
        (!is_own).then_some(seen)
    }
}

pub(super) mod hex_key {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(key: &[u8; 32], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hex::encode(key))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<[u8; 32], D::Error> {
        hex::FromHex::from_hex(String::deserialize(from)?).map_err(D::Error::custom)
    }
}
