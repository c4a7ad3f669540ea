//! Chooses the node of a container that belongs to no service, for the endpoint of the whole swarm. It does no I/O.
//!
//! ```text
//!   request ─► Needs ─► Question ─► (the nodes answer) ─► Survey ─┐
//!   the managers' store ─► Index: what absent nodes hold ─────────┼─► choose ─► Choice
//!                       └► Planner: the scheduler's ranks ────────┘
//! ```
//!
//! Where a wrong choice would start a container without its data, and the facts are unknown, it refuses.

#![forbid(unsafe_code)]

mod choose;
pub mod compose;
pub mod index;
pub mod inventory;
mod needs;
mod node;
mod planner;
pub mod read_back;
mod rules;
mod survey;
#[cfg(test)]
mod tests;

pub use choose::{Choice, choose};
pub use needs::{Needs, link_without_nodes};
pub use node::{NodeEngine, name_conflict, split_name};
pub use planner::{Planner, Usage};
pub use survey::Survey;
