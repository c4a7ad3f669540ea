//! Requests between a manager and the Engine API of the swarm's nodes.

mod managers;
mod nodes;
mod tasks;

pub use self::managers::ManagerListener;
pub use self::nodes::{Nodes, manager_client};
pub use self::tasks::{inspect_task, reach_tasks};
