//! Takes over the device queues and sockets of the process that this one replaces in an upgrade.
//!
//! Closing a queue or a socket drops the packets in it. So this process gets the same ones, and
//! begins to read them when the other one has stopped. That needs no help from the other process.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{Socket, Type};

use crate::config::Config;

const STATE: &str = "pontoon-sessions";

/// Returns pairs of a queue of the configured device and a socket at the configured address.
pub fn inherit(predecessor: Pid, config: &Config) -> io::Result<Vec<(OwnedFd, Socket)>> {
    let process = pidfd_open(predecessor, PidfdFlags::empty())?;
    let device = format!("iff:\t{}", config.device);
    let (mut queues, mut sockets) = (Vec::new(), Vec::new());
    for entry in std::fs::read_dir(format!("/proc/{}/fdinfo", predecessor.as_raw_nonzero()))? {
        let entry = entry?;
        let Ok(number) = entry.file_name().to_string_lossy().parse() else {
            continue;
        };
        let file = match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            // The process has closed it meanwhile.
            Err(rustix::io::Errno::BADF) => continue,
            file => file?,
        };
        let info = std::fs::read_to_string(entry.path()).unwrap_or_default();
        if info.lines().any(|line| line == device) {
            queues.push(file);
            continue;
        }
        let socket = Socket::from(file);
        let address = socket.local_addr().ok().and_then(|at| at.as_socket());
        if address == Some(config.listen) && socket.r#type()? == Type::DGRAM {
            sockets.push(socket);
        }
    }
    if queues.is_empty() || queues.len() != sockets.len() {
        return Err(io::Error::other("it has another device or port"));
    }
    Ok(queues.into_iter().zip(sockets).collect())
}

/// Creates the file in memory to which a swarm's tunnel writes its sessions when it stops. Only
/// those who may read the memory of this process can open it.
pub fn create_state() -> io::Result<File> {
    Ok(memfd_create(STATE, MemfdFlags::CLOEXEC)?.into())
}

/// Opens that file of the predecessor. It is empty until the predecessor has stopped.
pub fn open_state(predecessor: Pid) -> Option<File> {
    let name = PathBuf::from(format!("/memfd:{STATE} (deleted)"));
    let entries = std::fs::read_dir(format!("/proc/{}/fd", predecessor.as_raw_nonzero())).ok()?;
    let mut paths = entries.flatten().map(|entry| entry.path());
    File::open(paths.find(|path| path.read_link().is_ok_and(|target| target == name))?).ok()
}
