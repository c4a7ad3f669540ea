//! Settings of the managers' log, from the cluster object.

use swarm_wire::pb;

use crate::state::State;

pub struct Limits {
    /// Number of entries between two snapshots.
    pub snapshot_interval: u64,
    pub keep_entries: u64,
    pub keep_snapshots: u64,
}

fn raft_config(state: &State) -> Option<pb::RaftConfig> {
    let cluster = state.clusters.values().next()?;
    cluster.spec.as_ref()?.raft
}

/// Ticks until an election and between heartbeats.
pub fn ticks(state: &State) -> (usize, usize) {
    let config = raft_config(state).unwrap_or_default();
    let heartbeat = config.heartbeat_tick.max(1) as usize;
    let election = match config.election_tick {
        0 => 10,
        ticks => ticks as usize,
    };
    (election.max(heartbeat + 1), heartbeat)
}

pub fn limits(state: &State) -> Limits {
    let config = raft_config(state).unwrap_or_default();
    Limits {
        snapshot_interval: match config.snapshot_interval {
            0 => 10_000,
            entries => entries,
        },
        keep_entries: config.log_entries_for_slow_followers,
        keep_snapshots: config.keep_old_snapshots.saturating_add(1),
    }
}
