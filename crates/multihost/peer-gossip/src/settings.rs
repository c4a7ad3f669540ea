//! The settings of a gossip agent, in the daemon and in its stand-in.

use std::net::{IpAddr, SocketAddr};

use engine_types::{Error, Result};
use gossip::{Event, Gossip};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

pub const GOSSIP_PORT: u16 = 7946;

#[derive(Clone, Serialize, Deserialize)]
pub struct Settings {
    /// The id of this node in its swarm or mesh.
    pub node: String,
    pub bind: IpAddr,
    pub advertise: IpAddr,
    /// The address that other nodes send tunnelled packets to.
    pub vtep: IpAddr,
    pub keys: Vec<Vec<u8>>,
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
        let started = Gossip::start(config).await;
        started.map_err(|e| Error::system(format!("start the gossip agent on {bind}: {e}")))
    }
}
