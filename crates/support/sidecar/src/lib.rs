//! Runs parts of Pontoon in processes of their own, which keep working while the daemon restarts.
//!
//! ```text
//!   daemon                                       process (this program, started again)
//!   Supervisor ── configuration ───────────► unix socket ──► Control
//!              ◄── status, or an error ─────
//! ```
//!
//! The [`Supervisor`] starts the process when there is something to do, finds it again after a restart of the daemon, starts
//! another one when it has ended or hangs, and replaces it after an upgrade. The default value of a configuration means that there is
//! nothing to do; the process then ends by itself.
//!
//! This crate does not know what the processes do.

mod control;
mod descriptors;
mod memory;
mod process;
mod supervisor;

pub use control::{Connection, Control, Event};
pub use descriptors::{Successor, inherited};
pub use memory::return_free_memory;
pub use process::{FileId, command, file_id, program, runtime};
pub use supervisor::Supervisor;
