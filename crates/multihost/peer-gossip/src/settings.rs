//! The settings of a gossip agent, in the daemon and in its stand-in.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use engine_types::{Error, Result};
use gossip::{Event, Gossip};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

pub const GOSSIP_PORT: u16 = 7946;
/// In a swarm's tunnel, a probe may need a handshake first, and both may go through a relay.
const SLOWDOWN_IN_TUNNEL: u32 = 3;

#[derive(Clone, Serialize, Deserialize)]
pub struct Settings {
    /// The id of this node in its swarm or mesh.
    pub node: String,
    pub bind: IpAddr,
    pub advertise: IpAddr,
    /// The address that other nodes send tunnelled packets to.
    pub vtep: IpAddr,
    pub keys: Vec<Vec<u8>>,
    /// The network namespace of a swarm's tunnel, if the addresses are in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel_netns: Option<PathBuf>,
    /// See [`Gossip::set_respite`].
    pub respite: Duration,
    /// All nodes are moving to other addresses, so some are still missing when this one has joined.
    #[serde(skip)]
    pub is_moving: bool,
}

impl Settings {
    /// Starts an agent with a random name that ends in `suffix`.
    pub(crate) async fn start(&self, suffix: &str) -> Result<(Gossip, mpsc::Receiver<Event>)> {
        let bind = SocketAddr::new(self.bind, GOSSIP_PORT);
        let config = gossip::Config {
            node_name: format!("{:012x}{suffix}", rand::random::<u64>() >> 16),
            bind,
            advertise: SocketAddr::new(self.advertise, GOSSIP_PORT),
            keys: self.keys.clone(),
        };
        let failed = |e| Error::system(format!("start the gossip agent on {bind}: {e}"));
        let Some(netns) = &self.tunnel_netns else {
            let (agent, events) = Gossip::start(config).await.map_err(failed)?;
            agent.set_respite(self.respite);
            return Ok((agent, events));
        };
        let runtime = tokio::runtime::Handle::current();
        let started = netstate::run_in_netns(netns, || runtime.block_on(Gossip::start(config)));
        let (agent, events) = started.map_err(Error::system)?.map_err(failed)?;
        agent.set_respite(self.respite);
        agent.set_slowdown(SLOWDOWN_IN_TUNNEL);
        Ok((agent, events))
    }
}
