//! Log drivers that send the log to a receiver: `syslog`, `gelf`, `fluentd`, `journald` and plugins.
//!
//! ```text
//!   monitor ─► output.json ─► Forwarder ─► receiver
//!                  │               └ log-position: what the receiver has
//!                  └─► docker logs
//! ```
//!
//! The log's files are the buffer. While the receiver is away, the container goes on and the log waits, within the limits of
//! its files. A restart of the daemon goes on where the last one stopped; after a crash, the last messages may be sent twice.

mod address;
pub(crate) mod driver;
pub(crate) mod drivers;
mod fifo;
mod fluentd;
pub(crate) mod forwarder;
mod gelf;
pub(crate) mod journald;
mod message;
pub(crate) mod plugin;
mod receiver;
mod syslog;
mod tls;
