//! Takes over the device queues and sockets of the process that this one replaces in an upgrade.
//!
//! Closing a queue or a socket drops the packets in it. So this process gets the same ones, and
//! begins to read them when the other one has stopped.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{MemfdFlags, fcntl_get_seals, memfd_create};
use socket2::{Socket, Type};

use crate::config::Config;
use crate::tun;

#[derive(Default)]
pub struct Inherited {
    /// Pairs of a queue of the configured device and a socket at the configured address.
    pub ends: Vec<(OwnedFd, Socket)>,
    /// The file of [`create_state`]. It is empty until the predecessor has stopped.
    pub state: Option<File>,
}

impl Inherited {
    pub fn pick(descriptors: Vec<OwnedFd>, config: &Config) -> Self {
        let mut queues = Vec::new();
        let mut sockets = Vec::new();
        let mut state = None;
        for descriptor in descriptors {
            if tun::is_queue_of(&descriptor, &config.device) {
                queues.push(descriptor);
            } else if fcntl_get_seals(&descriptor).is_ok() {
                state = Some(descriptor.into());
            } else {
                sockets.push(Socket::from(descriptor));
            }
        }
        sockets.retain(|socket| {
            let address = socket.local_addr().ok().and_then(|at| at.as_socket());
            address == Some(config.listen) && socket.r#type().ok() == Some(Type::DGRAM)
        });
        Self {
            ends: queues.into_iter().zip(sockets).collect(),
            state,
        }
    }
}

/// Creates the file in memory to which the tunnel writes its sessions when it stops.
pub fn create_state() -> io::Result<File> {
    Ok(memfd_create("pontoon-sessions", MemfdFlags::CLOEXEC)?.into())
}
