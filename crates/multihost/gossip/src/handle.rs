//! The handle through which the rest of the daemon uses gossip.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{
    model::{Config, Confirmations, Error, Event, Peer, Stats},
    runner,
};

/// A running agent. Commands go in here; [`Event`]s come out of the channel that [`Gossip::start`] returns.
///
/// The agent stops when the last clone is dropped. The other nodes then detect a failure, unless [`Gossip::leave`] was
/// called.
#[derive(Clone)]
pub struct Gossip {
    handle: runner::Handle,
}

impl Gossip {
    /// Opens the sockets in the network namespace of the calling thread and starts the agent on a thread of its own, which
    /// stays in that namespace. Fails if the address is taken or a key has an invalid length.
    pub async fn start(config: Config) -> Result<(Self, mpsc::Receiver<Event>), Error> {
        let (handle, events) = runner::start(config).await?;
        Ok((Self { handle }, events))
    }

    /// Sets the addresses of the managers, through which this node joins and rejoins the cluster.
    pub fn set_bootstrap(&self, addrs: Vec<SocketAddr>) {
        self.handle
            .with(|agent, now| agent.set_bootstrap(now, addrs));
    }

    /// Multiplies the interval of probes, and the timeouts of probes and connections, for paths
    /// with long round trips.
    pub fn set_slowdown(&self, factor: u32) {
        self.handle.with(|agent, _| agent.set_slowdown(factor));
    }

    /// Keeps a silent node for this much longer if its host still accepts connections. Its agent is frozen then, but its
    /// containers run.
    pub fn set_respite(&self, respite: Duration) {
        self.handle.with(|agent, _| agent.set_respite(respite));
    }

    /// Replaces the key ring, for key rotation; the first key becomes the primary. If any key has an invalid length, the
    /// old ring stays in use.
    pub fn set_keys(&self, keys: Vec<Vec<u8>>) {
        if let Err(error) = self.handle.with(|agent, _| agent.set_keys(&keys)) {
            tracing::error!(%error, "invalid gossip keys: keeping the old ones");
        }
    }

    pub async fn join_network(&self, network: &str) {
        self.handle
            .with(|agent, now| agent.join_network(now, network));
    }

    /// Deletes this node's entries in the network and reports the entries of other nodes as deleted.
    pub async fn leave_network(&self, network: &str) {
        self.handle
            .with(|agent, now| agent.leave_network(now, network));
    }

    /// Creates or updates an entry. Does nothing if this node has not joined the network.
    pub async fn set_entry(&self, network: &str, table: &str, key: &str, value: Bytes) {
        self.handle
            .with(|agent, now| agent.set_entry(now, network, table, key, value));
    }

    /// Deletes an entry of this node. Entries of other nodes are left alone.
    pub async fn delete_entry(&self, network: &str, table: &str, key: &str) {
        self.handle
            .with(|agent, now| agent.delete_entry(now, network, table, key));
    }

    /// Tells the owner of an entry that this node has applied it with this value.
    pub fn confirm(&self, network: &str, table: &str, key: &str, value: &Bytes) {
        self.handle
            .with(|agent, _| agent.confirm(network, table, key, value));
    }

    /// Counts the peers that have confirmed an entry of this node. Returns `None` if there is no such entry.
    pub fn confirmations(&self, network: &str, table: &str, key: &str) -> Option<Confirmations> {
        self.handle
            .with(|agent, _| agent.confirmations(network, table, key))
    }

    /// Lists the active nodes, including this one.
    pub async fn cluster_peers(&self) -> Vec<Peer> {
        self.handle.with(|agent, _| agent.cluster_peers())
    }

    /// Lists the active nodes of a network, including this one if it has joined.
    pub async fn network_peers(&self, network: &str) -> Vec<Peer> {
        self.handle.with(|agent, _| agent.network_peers(network))
    }

    pub fn stats(&self) -> Stats {
        self.handle.with(|agent, _| agent.stats())
    }

    /// Whether the last node at one of these addresses was Docker's.
    pub fn has_docker_at(&self, addrs: &[SocketAddr]) -> bool {
        self.handle.with(|agent, _| agent.has_docker_at(addrs))
    }

    /// Closes the sockets without telling the cluster, for a successor at the same address.
    pub async fn stop(self) {
        self.handle.stop().await;
    }

    /// Announces to the cluster that this node leaves, for at most 1.5 s, and closes the sockets. Other clones of this
    /// handle stop working.
    pub async fn leave(self) {
        self.handle.leave().await;
    }
}
