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
//! While the daemon is away, its stand-in publishes the same entries (`away`).
//!
//! This crate does not choose the nodes to join or the keys: its callers do.
#![forbid(unsafe_code)]

mod away;
mod exchange;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod learned;
pub mod port_name;
mod published;
mod records;
mod settings;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use engine_types::Result;
use gossip::Gossip;
use stand_in::StandIn;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use away::{Role, stand_in};
use exchange::GossipExchange;
pub use settings::{GOSSIP_PORT, Settings};

/// A running gossip agent. Dropping it stops the exchange with this node's networks.
pub struct PeerGossip {
    pub agent: Gossip,
    settings: watch::Sender<Settings>,
    managers: watch::Sender<Vec<SocketAddr>>,
    bootstrap: watch::Sender<Vec<SocketAddr>>,
    stand_in: StandIn,
    /// See [`Self::tell_to_stop`].
    told_to_stop: BTreeSet<String>,
    tasks: JoinSet<()>,
}

impl PeerGossip {
    pub async fn start(
        settings: Settings,
        networks: cnm::Controller,
        stand_in: StandIn,
    ) -> Result<Self> {
        stand_in.relieve().await;
        let (agent, events) = settings.start("").await?;
        let exchange = GossipExchange::new(agent.clone(), events, &settings);
        let mut gossip = Self {
            agent,
            settings: watch::Sender::new(settings),
            managers: watch::Sender::default(),
            bootstrap: watch::Sender::default(),
            stand_in,
            told_to_stop: BTreeSet::new(),
            tasks: JoinSet::new(),
        };
        gossip.keep_stand_in_ready(networks.clone());
        gossip
            .tasks
            .spawn(async move { networks.exchange_peers(&exchange).await });
        Ok(gossip)
    }

    fn keep_stand_in_ready(&mut self, networks: cnm::Controller) {
        let agent = self.agent.clone();
        let settings = self.settings.subscribe();
        let managers = self.managers.subscribe();
        let bootstrap = self.bootstrap.subscribe();
        let stand_in = self.stand_in.clone();
        self.tasks.spawn(boxed::future(async move {
            let role = || async {
                let managers = managers.borrow().clone();
                // Docker's leader would replace the tasks, and both copies would get connections.
                if agent.has_docker_at(&managers) {
                    return None;
                }
                let settings = settings.borrow().clone();
                let bootstrap = bootstrap.borrow().clone();
                Some(Role::of(&agent, settings, managers, bootstrap).await)
            };
            stand_in.keep_ready(&networks, role).await;
        }));
    }

    pub fn set_keys(&self, keys: Vec<Vec<u8>>) {
        self.agent.set_keys(keys.clone());
        self.settings.send_modify(|settings| settings.keys = keys);
        self.stand_in.refresh_role();
    }

    /// Sets the addresses to join through. The stand-in needs them if the daemon ends before it has peers.
    pub fn set_bootstrap(&self, addresses: Vec<SocketAddr>) {
        self.bootstrap.send_replace(addresses.clone());
        self.stand_in.refresh_role();
        self.agent.set_bootstrap(addresses);
    }

    /// Sets the gossip addresses of the swarm's managers.
    pub fn set_managers(&self, managers: Vec<SocketAddr>) {
        self.managers.send_replace(managers);
        self.stand_in.refresh_role();
    }

    /// Lists the ids of the nodes whose daemons are away while their hosts answer.
    pub async fn away_nodes(&self) -> BTreeSet<String> {
        let peers = self.agent.cluster_peers().await;
        let nodes = peers.iter().filter_map(|peer| away::node_of(&peer.name));
        nodes.map(str::to_owned).collect()
    }

    /// Sets the ids of nodes, and the names of tasks, that stand-ins must not announce any more.
    pub async fn tell_to_stop(&mut self, names: BTreeSet<String>) {
        for name in names.difference(&self.told_to_stop) {
            self.agent.join_network(&away::stop_network(name)).await;
        }
        for name in self.told_to_stop.difference(&names) {
            self.agent.leave_network(&away::stop_network(name)).await;
        }
        self.told_to_stop = names;
    }

    /// Tells the other nodes that this one leaves. Nobody stands in for it.
    pub async fn leave(mut self) {
        self.agent.leave().await;
        self.tasks.shutdown().await;
        self.stand_in.relieve().await;
    }

    /// Stops without telling the other nodes, which keep this one's entries for some seconds.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        self.agent.stop().await;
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
