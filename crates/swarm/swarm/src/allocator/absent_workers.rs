//! Holds back new addresses until the workers have reconnected to a lone manager.
//!
//! It may have been restored from a backup, and then does not know the containers that joined attachable networks since. Each
//! worker asks for their addresses again as soon as it has a session.

use std::time::{Duration, SystemTime};

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::node_status::State::{Ready, Unknown};

use crate::ext::NodeExt;

/// Longer than the pauses between a worker's attempts to connect.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// The time that the last worker has for its requests.
const REQUESTS: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) enum AbsentWorkers {
    #[default]
    NotLooked,
    Awaited(SystemTime),
    Asking(SystemTime),
    Over,
}

impl AbsentWorkers {
    /// When the wait ends at the latest; `None` if it is over.
    pub fn until(&self) -> Option<SystemTime> {
        match self {
            Self::Awaited(end) | Self::Asking(end) => Some(*end),
            Self::NotLooked | Self::Over => None,
        }
    }

    pub fn update(&mut self, state: &State, now: SystemTime) {
        let nodes = |role: pb::NodeRole, status| {
            // A node without a description has never had a session.
            let known = state
                .nodes
                .values()
                .filter(|node| node.description.is_some());
            known
                .filter(|node| node.role() == role && node.state() == status)
                .count()
        };
        let is_attachable = |n: &pb::Network| n.spec.as_ref().is_some_and(|spec| spec.attachable);
        let is_absent = || nodes(pb::NodeRole::Worker, Unknown) > 0;
        *self = match *self {
            Self::NotLooked if is_absent() && state.networks.values().any(|n| is_attachable(n)) => {
                Self::Awaited(now + LONGEST_WAIT)
            }
            // With a quorum of several, a new leader has forgotten nothing.
            Self::Awaited(end) if now < end && nodes(pb::NodeRole::Manager, Ready) < 2 => {
                match is_absent() {
                    true => Self::Awaited(end),
                    false => Self::Asking(now + REQUESTS),
                }
            }
            Self::Asking(end) if now < end => Self::Asking(end),
            _ => Self::Over,
        };
    }
}

/// Whether a task only asks for addresses that it names.
pub(super) fn names_its_addresses(task: &pb::Task) -> bool {
    let mut networks = task.spec.iter().flat_map(|spec| &spec.networks);
    task.service_id.is_empty() && networks.all(|network| !network.addresses.is_empty())
}
