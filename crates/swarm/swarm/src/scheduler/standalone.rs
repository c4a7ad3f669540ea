//! The scheduler's filters and order, for containers that belong to no service.

use swarm_wire::pb;

use super::filter::Filters;
pub use super::filter::{Refusal, explain, has_plugin};
use super::load::Loads;
pub use super::spread::Rank;
pub use crate::constraint::Constraint;
use crate::ext::TaskExt as _;

/// The load of the nodes. The caller describes each container as a task.
#[derive(Clone, Default)]
pub struct NodeLoads(Loads);

impl NodeLoads {
    pub fn add(&mut self, task: &pb::Task) {
        // An attachment belongs to a container, which is counted itself.
        if !task.is_attachment() {
            self.0.add(task);
        }
    }

    /// Returns the nano CPUs and the bytes of memory that are reserved on a node.
    pub fn reserved(&self, node_id: &str) -> (i64, i64) {
        let load = self.0.on(node_id);
        (load.nano_cpus, load.memory)
    }

    /// Ranks a node for a task. The lowest rank is the best.
    pub fn rank(&self, task: &pb::Task, node: &pb::Node) -> Result<Rank, Refusal> {
        let load = self.0.on(&node.id);
        if let Some(refusal) = Filters::for_task(task).refusal(node, load) {
            return Err(refusal);
        }
        Ok(Rank {
            failures: 0,
            service_tasks: load.service_tasks(&task.service_id),
            all_tasks: load.all_tasks,
        })
    }
}
