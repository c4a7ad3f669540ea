//! Runs another program and waits for it, with a deadline.
//!
//! [`Call`] runs any program. [`firewall`] runs `iptables` and the other programs of the host's
//! firewall, and [`systemctl`] talks to systemd. Processes that outlive the daemon are the job of
//! the crate `sidecar`.

#![forbid(unsafe_code)]

mod call;
pub mod firewall;
pub mod systemctl;

pub use call::Call;
