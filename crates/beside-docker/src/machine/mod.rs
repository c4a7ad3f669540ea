//! The driver's decisions, without I/O: Docker's calls and events, the mesh's networks and the time go in, and answers and jobs come out.
//!
//! An input only changes the state. `advance` then starts the jobs that the state asks for, so a lost or repeated input needs no
//! code of its own. Jobs run side by side, except those of one endpoint or sandbox.

mod addresses;
mod amends;
mod containers;
mod endpoints;
mod inputs;
mod messages;
mod networks;
#[cfg(test)]
mod simulation;
mod state;
mod survey;

pub use messages::{Call, Command, Connect, Event, Input, Job, MeshNews, Outcome, Survey, Ticket};
pub use state::Machine;
