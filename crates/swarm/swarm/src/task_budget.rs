//! How many tasks a service and a swarm may have. Each manager keeps all tasks in memory, and each task has a copy of its spec.
//!
//! `control` refuses what exceeds the budget. A service that was stored with more, as by Docker's managers, keeps the slots that it has
//! and gets no new ones.

use prost::Message;
use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use crate::ext::ServiceExt as _;

/// A number of tasks and the sum of their sizes.
#[derive(Clone, Copy, Default)]
pub struct Demand {
    pub tasks: u64,
    pub bytes: u64,
}

pub const PER_SERVICE: Demand = Demand {
    tasks: 50_000,
    bytes: 256 << 20,
};
pub const PER_SWARM: Demand = Demand {
    tasks: 1_000_000,
    bytes: 2 << 30,
};

/// The size of a task's ids, addresses and status.
const TASK_OVERHEAD: usize = 512;

impl Demand {
    /// Returns what a spec asks for. A job keeps all tasks that have completed.
    pub fn of(state: &State, spec: &pb::ServiceSpec) -> Self {
        let tasks = match &spec.mode {
            Some(Mode::Replicated(mode)) => mode.replicas,
            Some(Mode::ReplicatedJob(job)) => job.total_completions,
            Some(Mode::Global(_) | Mode::GlobalJob(_)) => state.nodes.len() as u64,
            None => 0,
        };
        Self::of_tasks(tasks, task_size(state, spec))
    }

    fn of_tasks(tasks: u64, size: usize) -> Self {
        let bytes = tasks.saturating_mul(size as u64);
        Self { tasks, bytes }
    }

    /// Returns the sum over all services. One that exceeds its own budget counts with the tasks that it has.
    pub fn of_swarm(state: &State) -> Self {
        let mut sum = Self::default();
        for service in state.services.values() {
            let Some(spec) = &service.spec else {
                continue;
            };
            let mut demand = Self::of(state, spec);
            if demand.exceeds(PER_SERVICE) {
                let tasks = state.service_tasks(&service.id).count();
                demand = Self::of_tasks(tasks as u64, task_size(state, spec));
            }
            sum.tasks += demand.tasks;
            sum.bytes += demand.bytes;
        }
        sum
    }

    pub fn exceeds(self, limit: Self) -> bool {
        self.tasks > limit.tasks || self.bytes > limit.bytes
    }
}

/// Whether a stored service asks for more than it may have.
pub fn is_exceeded_by(state: &State, service: &pb::Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| Demand::of(state, spec).exceeds(PER_SERVICE))
}

/// Returns the size of a spec as services and tasks store it. Both have its ports a second time, as they were allocated.
pub fn spec_size(spec: &pb::ServiceSpec) -> usize {
    spec.encoded_len() + spec.endpoint.as_ref().map_or(0, Message::encoded_len)
}

/// Returns about the size of one task. It contains its networks, whose options are also in their drivers' state.
pub fn task_size(state: &State, spec: &pb::ServiceSpec) -> usize {
    let mut size = spec_size(spec) + TASK_OVERHEAD;
    for config in spec.networks() {
        let network = state.networks.get(&config.target);
        let network = network.and_then(|network| network.spec.as_ref());
        size += 2 * network.map_or(0, Message::encoded_len);
    }
    size
}
