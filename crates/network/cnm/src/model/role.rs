//! The kinds of sandboxes, by their owners.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Takes the place of a container id for the host's own sandbox.
pub const HOST_SANDBOX: &str = "host-sbox";
/// With a network's id behind it, this does so for an anchor.
pub const ANCHOR_SANDBOX: &str = "anchor-";
/// Options of the host's endpoints.
pub(crate) const INBOUND: &str = "inbound";
pub(crate) const FORWARD: &str = "forward";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Role {
    /// A container of Pontoon's engine, or the ingress sandbox.
    #[default]
    Own,
    /// A container of Docker's, which has created the namespace, and looks after its interfaces, routes, files and ports.
    Borrowed {
        netns: PathBuf,
        known: Knowledge,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        search_order: SearchOrder,
    },
    /// One endpoint of another engine, which uses this controller as its plugin. The sandbox has the endpoint's id and no
    /// namespace: only the veth pair and the published ports are ours.
    HostSide,
    /// It keeps a network in the kernel and in gossip, so that the first container finds all names at once.
    Anchor,
    /// The host itself.
    Host,
}

/// The ids of a borrowed sandbox's networks, each with the names on those of Docker's own that come before it.
pub type SearchOrder = Vec<(String, dns::DockersNames)>;

/// How much Docker has told about a container. It accepts no connection that the rest might forbid.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Knowledge {
    Nothing,
    Labels,
    /// Also its names, and the subnets and gateways of its other networks.
    All {
        subnets: Vec<IpNet>,
        gateways: Vec<IpAddr>,
        /// The subnets of `docker_gwbridge`.
        way_out: Vec<IpNet>,
        /// Its ports that are published, such as `80/tcp`.
        #[serde(default)]
        published: Vec<String>,
    },
    /// It is cut off, because its policy cannot be enforced, or because it may be a container with such a policy.
    Refused,
}

impl Role {
    pub fn is_own(&self) -> bool {
        *self == Self::Own
    }

    pub(crate) fn is_borrowed(&self) -> bool {
        matches!(self, Self::Borrowed { .. })
    }
}
