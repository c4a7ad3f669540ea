//! Finds PROXY relays by their network namespace and process name, and signals them.
//!
//! This reaches the relays without a control socket: draining ones, and those of older releases.

use std::ffi::CStr;
use std::os::fd::OwnedFd;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use sidecar::{FileId, file_id, program};

/// Process name of a PROXY relay that accepts connections.
pub const SERVING: &CStr = c"pontoon-relay";
/// Process name of a PROXY relay that only waits for its last connections to end.
pub const DRAINING: &CStr = c"pontoon-drain";

/// A running PROXY relay.
pub struct RelayProcess {
    handle: OwnedFd,
    /// Whether it accepts connections.
    pub serving: bool,
    /// Whether it runs the same executable as this process, not one from before an upgrade.
    pub current: bool,
}

impl RelayProcess {
    pub fn signal(&self, signal: Signal) {
        if let Err(error) = pidfd_send_signal(&self.handle, signal) {
            tracing::debug!(%error, "failed to signal a relay process");
        }
    }
}

/// Finds all PROXY relays in a network namespace.
pub fn find_relays(namespace: FileId) -> Vec<RelayProcess> {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|p| p.file_name().to_str()?.parse().ok());
    pids.filter_map(|pid| find_relay(pid, namespace)).collect()
}

/// Opens the process if it is a PROXY relay in this network namespace.
fn find_relay(pid: i32, namespace: FileId) -> Option<RelayProcess> {
    // Opened before the checks, so that they concern the same process even if the pid is reused.
    let handle = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    let file = |name: &str| format!("/proc/{pid}/{name}");
    if file_id(file("ns/net")).ok()? != namespace {
        return None;
    }
    let name = std::fs::read_to_string(file("comm")).ok()?;
    let is = |known: &CStr| known.to_str() == Ok(name.trim_end());
    if !is(SERVING) && !is(DRAINING) {
        return None;
    }
    Some(RelayProcess {
        handle,
        serving: is(SERVING),
        current: file_id(file("exe")).ok()? == program().ok()?,
    })
}

/// Stops the relays of older releases, which have no control socket. They finish their connections.
pub fn drain_older_relays(namespace: FileId) {
    for relay in find_relays(namespace) {
        if relay.serving && !relay.current {
            tracing::info!("stopping a PROXY relay that is no longer needed");
            relay.signal(Signal::TERM);
        }
    }
}
