//! Exchanges endpoints and names with other hosts by gossip, for a swarm and for a mesh.
//!
//! ```text
//!   cnm: LocalEndpoints ──► published: changes of entries ──► gossip ◄──► other nodes (Pontoon or Docker)
//!   cnm: News           ◄── learned: entries of others    ◄──┘
//! ```
//!
//! Endpoints are entries of two tables, as in Docker's NetworkDB: one says behind which node an endpoint is, the other what it is
//! called. A third one has what policies know of it.
//!
//! This crate does not choose the nodes to join or the keys: its callers do.
#![forbid(unsafe_code)]

mod exchange;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod learned;
pub mod port_name;
mod published;
mod records;

use std::net::{IpAddr, SocketAddr};

use engine_types::{Error, Result};
use gossip::Gossip;
use tokio::task::JoinSet;

use exchange::GossipExchange;

pub const GOSSIP_PORT: u16 = 7946;

/// A running gossip agent. Dropping it stops the exchange with this node's networks.
pub struct PeerGossip {
    pub agent: Gossip,
    _exchange: JoinSet<()>,
}

impl PeerGossip {
    /// `vtep`: the address that other nodes send tunnelled packets to.
    pub async fn start(
        bind: IpAddr,
        advertise: IpAddr,
        vtep: IpAddr,
        keys: Vec<Vec<u8>>,
        networks: cnm::Controller,
    ) -> Result<Self> {
        let config = gossip::Config {
            node_name: format!("{:012x}", rand::random::<u64>() >> 16),
            bind: SocketAddr::new(bind, GOSSIP_PORT),
            advertise: SocketAddr::new(advertise, GOSSIP_PORT),
            keys,
        };
        let (agent, events) = Gossip::start(config).await.map_err(|e| {
            Error::system(format!(
                "start the gossip agent on {bind}:{GOSSIP_PORT}: {e}"
            ))
        })?;
        let exchange = GossipExchange::new(agent.clone(), events, vtep);
        let mut task = JoinSet::new();
        task.spawn(async move { networks.exchange_peers(&exchange).await });
        Ok(Self {
            agent,
            _exchange: task,
        })
    }

    /// Returns how far the withdrawal of these endpoints' names has spread. Endpoints are given by network and id.
    pub fn withdrawal(&self, endpoints: &[(String, String)]) -> Withdrawal {
        let mut all = Withdrawal::default();
        for (network, endpoint) in endpoints {
            let confirmations = self.agent.confirmations(network, records::NAMES, endpoint);
            if let Some(confirmations) = confirmations {
                all.unpublished |= !records::is_disabled(&confirmations.value);
                all.unconfirmed += confirmations.pending;
                all.silent_nodes += confirmations.unsupported;
            }
        }
        all
    }
}

/// See [`PeerGossip::withdrawal`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Withdrawal {
    /// Whether other nodes have yet to be told.
    pub unpublished: bool,
    /// Number of nodes that have not confirmed yet that they open no new connections.
    pub unconfirmed: usize,
    /// Number of nodes that will never confirm: Docker's.
    pub silent_nodes: usize,
}
