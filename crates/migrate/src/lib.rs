//! Moves a host from Docker to Pontoon, and back (`pontoon migrate`).
//!
//! ```text
//!   the old engine's API ─► inventory ─┐
//!   the new engine's data ─► inventory ─┼─► planner ─► plan ─► stop ─► move ─► start ─► compare
//!   the disks ─► survey ─► obstacles ──┘                        └─ any failure: the same, backwards
//! ```
//!
//! The running engine says what exists and what runs. Its files only supply the contents of those
//! objects. An object that is not known to move blocks the move, unless the user leaves it behind.
//!
//! | module | job |
//! |---|---|
//! | `inventory`, `planner` | the core without I/O: two inventories to a plan, and the comparison afterwards |
//! | `engines`, `api`, `units`, `restore` | ask, stop and start the engines and their containers |
//! | `locate`, `docker`, `convert`, `stored` | find, read and convert the engines' files |
//! | `survey` | finds obstacles, and the space that the move needs |
//! | `data`, `node`, `folders` | move the files and the swarm's node; each step sees by itself whether it is done |
//! | `journal`, `switch` | the stages of a move, its way back, and its continuation after an interruption |

#![forbid(unsafe_code)]

mod api;
mod command;
mod convert;
mod data;
mod docker;
mod engines;
mod folders;
mod inventory;
mod journal;
mod locate;
mod node;
mod plan;
mod planner;
mod request;
mod restore;
mod roots;
mod stored;
mod survey;
mod switch;
mod units;

pub use command::run;
pub use data::relocation::guard_earlier_move;
#[cfg(feature = "fuzzing")]
pub use docker::fuzzing;
pub use inventory::{Selector, Side};
pub use journal::Journal;
pub use plan::Plan;
pub use request::{Dockerd, Host, Request, StoreKind};
pub use roots::KEPT_SETTINGS;
pub use stored::has_docker_volumes;
pub use units::are_installed as has_units;
