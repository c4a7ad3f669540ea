//! Keeps the API's socket open for containers that mount it.
//!
//! A mount shows the file that was there when the container started, and nobody can listen on
//! that file a second time. So the container's monitor inherits the listening socket, and the next
//! daemon takes it from there. Clients wait in its backlog meanwhile.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine_types::Result;
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};

use super::bundle::monitor_of;
use crate::error::Doing;

/// In the bundle: the numbers of the monitor's descriptors.
const FILE: &str = "api-sockets";

/// The path that a socket was bound to, without symbolic links.
pub fn socket_path(socket: &UnixListener) -> Option<PathBuf> {
    socket.local_addr().ok()?.as_pathname()?.canonicalize().ok()
}

/// Returns the sockets among the sources of bind mounts for the monitor to inherit, and notes their numbers.
pub(crate) fn hand_over<'a>(
    sockets: &[Arc<UnixListener>],
    sources: impl Iterator<Item = &'a str>,
    bundle: &Path,
) -> Result<Vec<OwnedFd>> {
    let what = "keep the API's socket open";
    let sources = sources.filter_map(|source| Path::new(source).canonicalize().ok());
    let sources: Vec<PathBuf> = sources.collect();
    let (mut held, mut numbers) = (Vec::new(), String::new());
    for socket in sockets {
        if socket_path(socket).is_some_and(|path| sources.contains(&path)) {
            let copy = OwnedFd::from(socket.try_clone().doing(what)?);
            numbers += &format!("{}\n", copy.as_raw_fd());
            held.push(copy);
        }
    }
    if !held.is_empty() {
        std::fs::write(bundle.join(FILE), numbers).doing(what)?;
    }
    Ok(held)
}

/// The listening sockets of earlier daemons that running containers use. One may be there several times.
pub fn held_sockets(exec_root: &Path) -> Vec<UnixListener> {
    let folders = ["containers", "plugins"].map(|name| std::fs::read_dir(exec_root.join(name)));
    let of_bundle = |bundle: PathBuf| {
        let numbers = std::fs::read_to_string(bundle.join(FILE)).ok()?;
        let monitor = monitor_of(&bundle)?;
        let take = |n: &str| pidfd_getfd(&monitor, n.parse().ok()?, PidfdGetfdFlags::empty()).ok();
        Some(numbers.lines().filter_map(take).collect::<Vec<_>>())
    };
    let bundles = folders.into_iter().flatten().flatten().flatten();
    let held = bundles
        .filter_map(|entry| of_bundle(entry.path()))
        .flatten();
    // A conmon closes them when its container has ended, and may use the numbers again.
    held.filter(|fd| rustix::net::sockopt::socket_acceptconn(fd) == Ok(true))
        .map(UnixListener::from)
        .collect()
}
