//! Finds PROXY relays by their network namespace and process name. This also reaches draining ones, which have no control socket.

use std::ffi::CStr;
use std::os::fd::OwnedFd;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use sidecar::{FileId, file_id};

/// Process name of a PROXY relay that accepts connections.
pub const SERVING: &CStr = c"pontoon-relay";
/// Process name of a PROXY relay that only waits for its last connections to end.
pub const DRAINING: &CStr = c"pontoon-drain";

/// Kills all PROXY relays in a network namespace.
pub fn kill_relays(namespace: FileId) {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|p| p.file_name().to_str()?.parse().ok());
    for relay in pids.filter_map(|pid| find_relay(pid, namespace)) {
        if let Err(error) = pidfd_send_signal(relay, Signal::KILL) {
            tracing::debug!(%error, "failed to kill a relay process");
        }
    }
}

/// Opens the process if it is a PROXY relay in this network namespace.
fn find_relay(pid: i32, namespace: FileId) -> Option<OwnedFd> {
    // Opened before the checks, so that they concern the same process even if the pid is reused.
    let handle = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    let file = |name: &str| format!("/proc/{pid}/{name}");
    if file_id(file("ns/net")).ok()? != namespace {
        return None;
    }
    let name = std::fs::read_to_string(file("comm")).ok()?;
    let is = |known: &CStr| known.to_str() == Ok(name.trim_end());
    (is(SERVING) || is(DRAINING)).then_some(handle)
}
