//! Gossips in place of a daemon that is away.
//!
//! A stand-in's name is `<random>.<node id>`, which tells a swarm's leader that the host is there.
//! The leader in turn joins the empty network `stop.<name>` for each task that has to stop, and
//! `stop.<node id>` if it has given up the node. Nodes of any release, and Docker's, pass both on.
//!
//! With a heartbeat period under 2 s, the leader may mark the node as down before it learns of the stand-in.
//! The grace period keeps running out while a restarted daemon is locked or finds no manager.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use gossip::Gossip;
use peers::{LocalEndpoints, PeerExchange as _};
use serde::{Deserialize, Serialize};
use stand_in::Host;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::exchange::GossipExchange;
use crate::settings::{GOSSIP_PORT, Settings};

/// Number of nodes that a stand-in joins through, besides the managers.
const CONTACTS: usize = 4;
/// A stand-in stays at least this long. Otherwise some node might hear of the next daemon first,
/// and take the stand-in for that daemon's successor.
const SHORTEST_STAY: Duration = Duration::from_millis(1500);
/// Time for this host to apply the last news.
const LAST_NEWS: Duration = Duration::from_millis(2500);
const CHECK_EVERY: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub struct Role {
    gossip: Settings,
    contacts: Vec<SocketAddr>,
    managers: Vec<SocketAddr>,
}

impl Role {
    pub(crate) async fn of(
        agent: &Gossip,
        gossip: Settings,
        managers: Vec<SocketAddr>,
        bootstrap: Vec<SocketAddr>,
    ) -> Self {
        let peers = agent.cluster_peers().await.into_iter();
        let others = peers
            .filter(|peer| peer.addr != gossip.advertise)
            .map(|peer| SocketAddr::new(peer.addr, GOSSIP_PORT));
        let mut contacts = Vec::from_iter(others.take(CONTACTS));
        if contacts.is_empty() {
            contacts = bootstrap;
        }
        contacts.extend(&managers);
        Self {
            gossip,
            contacts,
            managers,
        }
    }
}

/// The id of the node that the agent of this name stands in for.
pub fn node_of(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, node)| node)
}

pub fn stop_network(name: &str) -> String {
    format!("stop.{name}")
}

/// Announces the endpoints until their channel is closed, the leader gives up this node, or a
/// manager turns out to run Docker.
pub async fn stand_in(role: Role, host: Host) -> anyhow::Result<()> {
    let (agent, events) = role.gossip.start(&format!(".{}", role.gossip.node)).await?;
    let exchange = GossipExchange::new(agent.clone(), events, &role.gossip);
    tokio::select! {
        () = announce(role, &host, agent, &exchange) => Ok(()),
        never = host.learn_from(&exchange) => never,
    }
}

async fn announce(role: Role, host: &Host, agent: Gossip, exchange: &GossipExchange) {
    let mut endpoints = host.endpoints.clone();
    let shortest_stay = sleep(SHORTEST_STAY);
    agent.set_bootstrap(role.contacts);
    let has_to_stop = async |name: &str| !agent.network_peers(&stop_network(name)).await.is_empty();
    let mut stopped = BTreeSet::new();
    while !has_to_stop(&role.gossip.node).await {
        // The daemon may have ended before it knew its managers' engines.
        if agent.has_docker_at(&role.managers) {
            warn!("a manager runs Docker: no longer announcing this node's containers");
            agent.leave().await;
            return;
        }
        let mut local = endpoints.borrow_and_update().clone();
        for (id, endpoint) in local.networks.values_mut().flatten() {
            if let Some(record) = &endpoint.record
                && (stopped.contains(id) || has_to_stop(&record.name).await)
            {
                stopped.insert(id.clone());
                host.withdraw(id);
                endpoint.record = None;
            }
        }
        exchange.announce(&local).await;
        if let Ok(Err(_)) = timeout(CHECK_EVERY, endpoints.changed()).await {
            shortest_stay.await;
            agent.stop().await;
            return;
        }
    }
    warn!(
        "the leader has removed this node or marked it as down: no longer announcing its containers"
    );
    // Other hosts will not answer this one. Leaving the networks removes their tasks here, so connections fail instead of hanging.
    exchange.announce(&LocalEndpoints::default()).await;
    sleep(LAST_NEWS).await;
    agent.leave().await;
}
