//! Keys of the gossip agent, and nodes that it can join through.

use std::net::{IpAddr, SocketAddr};

use peer_gossip::GOSSIP_PORT;
use rand::seq::IteratorRandom as _;
use swarm::anywhere::Directory;
use swarm_wire::pb;

use crate::addresses::DEFAULT_PORT;

/// Number of nodes that the only manager of a swarm tries to join through at a time.
const SAMPLE: usize = 3;

/// The swarm's gossip keys; the first encrypts.
pub fn key_ring(keys: &[pb::EncryptionKey]) -> Vec<Vec<u8>> {
    let keys = in_order_of_use(keys, "networking:gossip").into_iter();
    keys.map(|key| key.key.clone()).collect()
}

/// Returns the keys of a subsystem, first the one that encrypts. This is the second oldest one, because the newest may not have
/// reached all nodes yet.
pub fn in_order_of_use<'a>(
    keys: &'a [pb::EncryptionKey],
    subsystem: &str,
) -> Vec<&'a pb::EncryptionKey> {
    let mut keys: Vec<_> = keys.iter().filter(|k| k.subsystem == subsystem).collect();
    keys.sort_by_key(|k| k.lamport_time);
    if keys.len() > 1 {
        keys.swap(0, 1);
    }
    keys
}

/// Finds the gossip addresses of other nodes.
pub struct Contacts<'a> {
    pub own: IpAddr,
    /// The directory, if gossip is in the tunnel.
    pub tunnel: Option<&'a Directory>,
}

impl Contacts<'_> {
    pub fn managers(&self, managers: &[pb::Peer]) -> Vec<SocketAddr> {
        let address = |manager: &pb::Peer| {
            let host = manager.addr.parse::<SocketAddr>().ok();
            self.address(&manager.node_id, host.map(|host| host.ip()))
        };
        managers.iter().filter_map(address).collect()
    }

    /// Chooses a few nodes that are not known to be down.
    pub fn some_nodes(&self, state: &raft_store::State) -> Vec<SocketAddr> {
        let down = i32::from(pb::node_status::State::Down);
        let up = state.nodes.values().filter_map(|node| {
            let status = node.status.as_ref().filter(|status| status.state != down)?;
            self.address(&node.id, status.addr.parse().ok())
        });
        up.sample(&mut rand::rng(), SAMPLE)
    }

    fn address(&self, node: &str, host: Option<IpAddr>) -> Option<SocketAddr> {
        let ip = match self.tunnel {
            Some(directory) => directory.members.get(node)?.address().into(),
            None => host?,
        };
        (ip != self.own).then_some(SocketAddr::new(ip, GOSSIP_PORT))
    }
}

/// Returns where managers would listen on these nodes, if they use the same port as the known ones.
pub fn managers_at<'a>(
    nodes: impl Iterator<Item = &'a IpAddr>,
    managers: &[pb::Peer],
) -> Vec<String> {
    let mut addresses = managers.iter().filter_map(|m| m.addr.parse().ok());
    let port = addresses
        .next()
        .map_or(DEFAULT_PORT, |a: SocketAddr| a.port());
    nodes
        .map(|node| SocketAddr::new(*node, port).to_string())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_oldest_key_encrypts() {
        let key = |lamport_time, byte| pb::EncryptionKey {
            subsystem: "networking:gossip".into(),
            lamport_time,
            key: vec![byte],
            algorithm: 0,
        };
        let mut keys = vec![key(9, 9), key(7, 7), key(8, 8)];
        keys.push(pb::EncryptionKey {
            subsystem: "networking:ipsec".into(),
            ..key(1, 1)
        });
        assert_eq!(key_ring(&keys), [[8], [7], [9]]);
    }
}
