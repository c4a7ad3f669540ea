//! What the other parts of a manager know about its group.

use std::collections::{BTreeMap, BTreeSet};

use swarm_wire::pb;

/// This manager's part in the managers' group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    pub raft_id: u64,
    pub term: u64,
    /// Raft id of the leader, or 0.
    pub leader: u64,
    /// Whether this manager leads and has applied everything that earlier leaders have committed.
    pub leads: bool,
    /// All managers by raft id, this one included once it has joined. Only the leader omits uncommitted joins.
    pub members: BTreeMap<u64, pb::RaftMember>,
    pub removed: BTreeSet<u64>,
    /// Whether the objects are in an external store: then a single manager can lead, however many there were.
    pub is_external: bool,
    /// Why this manager cannot take part, or cannot lead.
    pub problem: Option<String>,
}
