//! A node's own statement about its tunnel. It arrives over mutual TLS, which binds the key to the
//! node's certificate.

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;

use swarm_wire::pb;

use crate::labels::{Report, TUNNEL, WAIT_REASON};

impl Report {
    pub fn new(key: [u8; 32], advertise: IpAddr, data_path: IpAddr) -> Self {
        Self {
            key,
            advertise,
            data_path,
            problem: None,
            is_starting: false,
            public: Vec::new(),
            boot: None,
        }
    }

    /// Identifies this host until it reboots. Containers share their kernel's boot id, but not its network namespace.
    pub fn own_boot() -> Option<String> {
        let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let namespace = std::fs::metadata("/proc/self/ns/net").ok()?;
        Some(format!("{}/{}", id.trim(), namespace.ino()))
    }

    /// Returns the engine label for the node's description.
    pub fn label(&self) -> (String, String) {
        TUNNEL.with(self)
    }

    /// Returns `None` for nodes of Docker.
    pub fn of(node: &pb::Node) -> Option<Self> {
        TUNNEL.get(&node.description)
    }

    /// Returns the problem of a node that is ready, in a form that is safe to print.
    pub fn problem_of(node: &pb::Node) -> Option<String> {
        if node.status.as_ref()?.state() != pb::node_status::State::Ready {
            return None;
        }
        let problem = WAIT_REASON
            .get(&node.description)
            .or_else(|| Self::of(node)?.problem)?;
        Some(problem.replace(char::is_control, " "))
    }

    /// Returns the source address of a worker's session, if it is a router's.
    pub(super) fn nat_address(&self, node: &pb::Node) -> Option<IpAddr> {
        let seen: IpAddr = node.status.as_ref()?.addr.parse().ok()?;
        if node.role() == pb::NodeRole::Manager || [self.advertise, self.data_path].contains(&seen)
        {
            return None;
        }
        // The session may leave by another interface than the advertised one.
        let is_own = crate::allocator::reported_networks(node).any(|net| net.contains(&seen));
        (!is_own).then_some(seen)
    }
}
