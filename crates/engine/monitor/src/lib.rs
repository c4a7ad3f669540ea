//! `pontmon`, the parent of one container or exec. It outlives the daemon, and keeps the process's streams, log and exit code.
//!
//! ```text
//!              requests, with pipes ─►           ┌─ runc create ── the process, which pontmon adopts
//!   daemon                              pontmon ─┤
//!           ◄─ reports: pid, exit code           └─ ID-json.log, exit, oom
//! ```
//!
//! The daemon starts it in the bundle, with [`Options`] as its arguments. Its standard input is a listening socket for
//! [`Request`]s, and its standard output takes [`Report`]s. It keeps all other descriptors open until it ends.
//!
//! Later daemons talk to the monitors of this one. So requests and the files in the bundle may only be added to.
//!
//! It has one thread and few libraries, because each container has one. Its name does not contain `pontoon`, so that
//! `pkill pontoon` ends no container.

mod channel;
mod kernel;
pub mod log_files;
mod log_writer;
mod oom;
mod options;
mod process;
mod protocol;
pub mod record;
mod streams;

pub use options::{Options, Stdin};
pub use process::run;
pub use protocol::{Report, Request};

/// The name of the process.
pub const NAME: &str = "pontmon";

/// Files in the bundle.
pub mod file {
    /// The monitor's pid.
    pub const MONITOR_PID: &str = "monitor.pid";
    /// The process's pid, from the runtime.
    pub const PID: &str = "pid";
    /// A container's exit code. The log is complete when this file appears.
    pub const EXIT: &str = "exit";
    /// It exists once the kernel has killed a process of the container for its memory.
    pub const OOM: &str = "oom";
    /// A JSON object for each record of the log, from the daemon. It is optional.
    pub const LOG_ATTRIBUTES: &str = "log-attributes";
}
