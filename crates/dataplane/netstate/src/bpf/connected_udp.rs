//! Moves connected UDP sockets off backends that are gone.
//!
//! Such a socket has its backend's address from `connect` on, and its owner would never learn that nobody listens there any
//! more. So a thread borrows the socket from its process (`pidfd_getfd`) and connects it to the service again, and the programs
//! choose another backend. The socket keeps its port, its owner sees no error, and no packet needs any work.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;
use std::{fs, io};

use rustix::net::sockopt::socket_cookie;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::service_maps::{Services, parse_address};
use super::sys::Map;

/// The least time between two searches.
const PAUSE: Duration = Duration::from_millis(20);
/// The most file descriptors of one cgroup, and the most cgroups, that a search looks at.
const MAX_FILES: usize = 1 << 18;
const MAX_CGROUPS: usize = 1 << 16;

/// An entry of the map `flows`.
pub(super) struct Flow {
    pub cgroup: u64,
    pub network: u32,
    pub address: IpAddr,
    pub backend: IpAddr,
}

/// Starts the thread. It searches after each message, and ends with the sender.
pub fn start(cgroup: PathBuf, flows: Map, services: Arc<Services>) -> io::Result<SyncSender<()>> {
    let (changed, changes) = sync_channel(1);
    let follow = move || {
        for () in changes {
            if let Err(error) = move_sockets(&cgroup, &flows, &services) {
                tracing::warn!(%error, "cannot move connected UDP sockets to a service's other tasks");
            }
            std::thread::sleep(PAUSE);
        }
    };
    let thread = std::thread::Builder::new().name("connected-udp".into());
    thread.spawn(follow).map(|_| changed)
}

fn move_sockets(root: &Path, flows: &Map, services: &Services) -> io::Result<()> {
    let mut stale = stale_sockets(flows, services)?;
    let mut cgroups = vec![(root.metadata()?.ino(), root.to_owned())];
    for _ in 0..MAX_CGROUPS {
        let Some((id, path)) = cgroups.pop().filter(|_| !stale.is_empty()) else {
            break;
        };
        if let Some(cookies) = stale.remove(&id) {
            move_in_cgroup(&path, cookies, flows);
        }
        let entries = fs::read_dir(&path).into_iter().flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        cgroups.extend(children.map(|child| (child.ino(), child.path())));
    }
    Ok(())
}

/// Cookies, by cgroup, of the sockets whose backend `connect` would not choose any more.
fn stale_sockets(flows: &Map, services: &Services) -> io::Result<BTreeMap<u64, BTreeSet<u64>>> {
    let mut stale = BTreeMap::<u64, BTreeSet<u64>>::new();
    let mut known = BTreeMap::new();
    let keys = flows.keys()?.into_iter();
    for cookie in keys.filter_map(|key| key.try_into().ok().map(u64::from_ne_bytes)) {
        let Some(flow) = flow(flows, cookie) else {
            continue;
        };
        let backends = match known.entry((flow.network, flow.address)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(services.backends(flow.network, flow.address)?),
        };
        // Without backends, a socket waits at the service's address: its backend's may be given to another container.
        let waits = backends.is_empty() && flow.backend == flow.address;
        if !waits && !backends.contains(&flow.backend) {
            stale.entry(flow.cgroup).or_default().insert(cookie);
        }
    }
    Ok(stale)
}

fn flow(flows: &Map, cookie: u64) -> Option<Flow> {
    parse_flow(&flows.get(&cookie.to_ne_bytes()).ok()??)
}

pub(super) fn parse_flow(value: &[u8]) -> Option<Flow> {
    Some(Flow {
        cgroup: u64::from_ne_bytes(value.get(..8)?.try_into().ok()?),
        network: u32::from_ne_bytes(value.get(8..12)?.try_into().ok()?),
        address: parse_address(value.get(12..28)?)?,
        backend: parse_address(value.get(28..)?)?,
    })
}

fn move_in_cgroup(cgroup: &Path, mut cookies: BTreeSet<u64>, flows: &Map) {
    let processes = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    let processes = processes.lines();
    let processes = processes.filter_map(|line| Pid::from_raw(line.parse().ok()?));
    let files = processes.flat_map(|pid| {
        let files = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero()));
        files.into_iter().flatten().flatten().map(move |f| (pid, f))
    });
    for (pid, file) in files.take(MAX_FILES) {
        let moved = borrow_udp_socket(pid, &file).and_then(|socket| {
            let cookie = socket_cookie(&socket)?;
            // Its owner may have connected it elsewhere since.
            match cookies.take(&cookie).and_then(|cookie| flow(flows, cookie)) {
                Some(flow) => reconnect(&socket, flow.address),
                None => Ok(()),
            }
        });
        match moved {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return tracing::warn!(%error, "cannot move a connected UDP socket to a service's other tasks: the daemon may not trace containers' processes");
            }
            _ if cookies.is_empty() => return,
            _ => {}
        }
    }
}

/// `file` is an entry of `/proc/PID/fd`. Fails for all other kinds of files, and never waits for their file systems.
fn borrow_udp_socket(pid: Pid, file: &fs::DirEntry) -> io::Result<UdpSocket> {
    let path = file.path();
    let mut protocol = [0; 16];
    if fs::read_link(&path)?.is_relative() {
        rustix::fs::getxattr(&path, "system.sockprotoname", &mut protocol)?;
    }
    let number = file.file_name().to_str().and_then(|name| name.parse().ok());
    let number = number.filter(|_| protocol.starts_with(b"UDP"));
    let number = number.ok_or(io::ErrorKind::InvalidInput)?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    Ok(pidfd_getfd(process, number, PidfdGetfdFlags::empty())?.into())
}

fn reconnect(socket: &UdpSocket, service: IpAddr) -> io::Result<()> {
    let peer = socket.peer_addr()?;
    let address = match (peer, service) {
        (SocketAddr::V6(_), IpAddr::V4(v4)) => v4.to_ipv6_mapped().into(),
        _ => service,
    };
    socket.connect((address, peer.port()))
}
