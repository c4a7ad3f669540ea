//! When a replica starts an election: after a time without a leader, or at once.

use raft::StateRole;
use raft::eraftpb as raftpb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Replica, TAKE_OVER};

impl Replica {
    /// A second has passed.
    pub fn tick(&mut self) {
        if self.node.raft.state != StateRole::Leader && !self.may_lead() {
            let raft = &mut self.node.raft;
            // Go on counting until the leader's lease is over, so that others get this manager's vote, but start no election.
            let lease = raft.election_timeout();
            raft.election_elapsed = (raft.election_elapsed + 1).min(lease);
            raft.set_randomized_election_timeout(2 * lease - 1);
            return;
        }
        self.node.tick();
    }

    /// Replaces the random election timeout by one that follows from `seed`, for simulations.
    pub fn set_election_timeout(&mut self, seed: u64) {
        let raft = &mut self.node.raft;
        let mut rng = StdRng::seed_from_u64(seed ^ raft.id ^ (raft.term << 32));
        let shortest = raft.election_timeout();
        raft.set_randomized_election_timeout(rng.random_range(shortest..2 * shortest));
    }

    pub(super) fn may_lead(&self) -> bool {
        !self.removed && !self.shared.lock().lossy
    }

    /// Starts an election now. The only manager of a swarm need not wait for others.
    pub fn campaign(&mut self) {
        // It is refused while a membership change is not applied; the timer tries again.
        let _ = self.node.campaign();
    }

    /// Hands the leadership over.
    pub fn transfer(&mut self, to: u64) {
        self.node.transfer_leader(to);
    }

    /// Starts an election although the lease of the `dead` leader is not over, unless it has a successor.
    pub fn take_over(&mut self, dead: u64) {
        let raft = &self.node.raft;
        let has_successor = raft.leader_id != 0 && raft.leader_id != dead;
        if has_successor || raft.state == StateRole::Leader || !self.may_lead() {
            return;
        }
        let mut message = raftpb::Message::default();
        message.set_msg_type(TAKE_OVER);
        message.from = dead;
        message.to = raft.id;
        message.term = raft.term;
        // Only a follower acts on this message. A candidate must ask again: its request may have been lost.
        if raft.state != StateRole::Follower {
            self.node.raft.become_follower(message.term, 0);
        }
        let _ = self.node.step(message);
    }
}
