//! The interface to the crate `resolver-process`, which runs the containers' resolvers, also while the daemon is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dns::{DockersNames, Stats, Upstream};
use serde::{Deserialize, Serialize};

pub use crate::name_policy::NamePolicy;
pub use crate::resolv_conf::RESOLVER;
pub use crate::zone::Zone;

#[async_trait]
pub trait Resolvers: std::fmt::Debug + Send + Sync + 'static {
    /// Runs these resolvers and no others. Returns once they answer from these zones.
    async fn serve(&self, names: Names) -> engine_types::Result<Served>;
}

/// The zones and settings of all resolvers on this host.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Names {
    /// By network id.
    pub zones: BTreeMap<String, Zone>,
    /// By container.
    pub resolvers: imbl::OrdMap<String, Arc<Resolver>>,
    /// The id of the [map](netstate::ResolvedAddresses) that resolvers with a policy fill.
    pub resolved_map: Option<u32>,
    /// Containers and addresses that [`Served::resolved`] is to describe.
    pub asked: Vec<(String, IpAddr)>,
}

/// The settings of a sandbox's resolver.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Resolver {
    pub netns: PathBuf,
    /// `None` until it has reported them.
    pub ports: Option<Ports>,
    /// In search order: the network's id, and the sandbox's [links](dns::NetworkView::links) there.
    pub networks: Vec<(String, BTreeMap<String, String>)>,
    /// By the id of the network that they come before.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dockers_names: BTreeMap<String, DockersNames>,
    /// The sandbox's stack or Compose project.
    pub project: Option<String>,
    /// The names of that project, which no stranger's container answers for.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub project_names: BTreeSet<String>,
    pub upstreams: Vec<Upstream>,
    /// The sandbox's address on its default route. Servers are asked from the host only while its packets still leave from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_route_source: Option<IpAddr>,
    pub timeout: Option<Duration>,
    pub ndots_set: bool,
    /// Docker's resolver has the same address. The process then redirects the queries itself, so that they go there again when it dies.
    pub is_before_docker: bool,
    /// The policy filter's ids of the sandbox's endpoints, by which its flows are found.
    #[serde(skip)]
    pub endpoints: Vec<u64>,
    pub policy: Option<NamePolicy>,
}

/// A container's lookups that have returned one address.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Resolved {
    /// The latest name, and then those that were looked up at about the same time.
    pub names: Vec<String>,
    /// All these answers are too old for new connections.
    pub has_expired: bool,
    /// The ids of the patterns that allow new connections to the address.
    pub patterns: Vec<u64>,
}

/// Where a resolver listens in its sandbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ports {
    pub udp: u16,
    pub tcp: u16,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Served {
    /// By container, for the resolvers that came without ports: their ports, or why they do not run.
    pub started: BTreeMap<String, Result<Ports, String>>,
    pub stats: Stats,
    /// Since the last answer.
    #[serde(default)]
    pub failures: dns::Failures,
    /// In the order of [`Names::asked`].
    pub resolved: Vec<Resolved>,
}
