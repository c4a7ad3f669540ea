use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use raft_store::External;

use crate::plugins::NetworkPlugins;

#[derive(Clone, Debug)]
pub struct Config {
    /// `<data-root>/swarm`
    pub dir: PathBuf,
    pub listen: SocketAddr,
    /// The address that nodes connect to. Port 0 means the port it listens on.
    pub advertise: SocketAddr,
    /// Where the managers keep their objects, if not themselves. It has to be the same for all.
    pub external: Option<External>,
    /// Subnets that new networks do not get by default while this manager leads.
    pub excluded: Vec<IpNet>,
    /// The plugins that this manager calls while it leads.
    pub plugins: Option<Arc<dyn NetworkPlugins>>,
}
