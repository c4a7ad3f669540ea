//! The driver's stored records, which map Docker's ids to the mesh's networks and sandboxes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use disk::json::Record;
use engine_types::network::{EndpointSettings, IPAMConfig, Inspect};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The name of both drivers, and of their address space.
pub const NAME: &str = "pontoon-mesh";
/// The option with which a user names an endpoint's interface.
pub(crate) const IFNAME: &str = "com.docker.network.endpoint.ifname";

/// A network of Docker's that leads to one of the mesh.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub id: String,
    pub network: String,
    /// Only the hosts that ask for the network have it, and each of them keeps it from being removed.
    pub is_on_demand: bool,
    pub has_ipv6: bool,
    pub created: SystemTime,
}

impl Record for Binding {
    const FORMAT: u32 = 1;
}

/// An endpoint of Docker's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub id: String,
    pub binding: Binding,
    pub addresses: Vec<IpAddr>,
    pub settings: EndpointSettings,
    /// The file of its container's namespace, from `Join` on.
    pub netns: Option<PathBuf>,
}

impl Record for Endpoint {
    const FORMAT: u32 = 1;
}

impl Endpoint {
    pub fn sandbox(&self) -> Option<String> {
        self.netns.as_deref().map(sandbox_of)
    }

    pub fn interface_name(&self) -> Option<&String> {
        self.settings.driver_opts.as_ref()?.get(IFNAME)
    }
}

/// Returns what stands for a container's id in the controller. Docker tells a plugin only the namespace.
pub(crate) fn sandbox_of(netns: &Path) -> String {
    netns
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into()
}

pub(crate) fn subnets(network: &Inspect) -> impl Iterator<Item = (IpNet, &IPAMConfig)> {
    network
        .ipam
        .config
        .iter()
        .flatten()
        .filter_map(|config| Some((config.subnet.get()?, config)))
}
