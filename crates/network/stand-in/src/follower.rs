//! The stand-in's child, which runs this host's networks while no daemon does.
//!
//! It is a process of its own so that the next daemon can end it at once, while the stand-in goes on announcing.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, Signal, fcntl_getlk, kill_process};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sidecar::Connection;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::feed;

const RESTART_AFTER: Duration = Duration::from_secs(1);

/// The stand-in's message to the follower.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Brief<K = serde_json::Value> {
    pub tunnel_keys: K,
    /// This host's endpoints whose containers have ended or have to stop.
    pub withdrawn: BTreeSet<String>,
}

/// Keeps a follower running until this is dropped, or the follower reports an error.
pub(crate) async fn keep(exec_root: &Path, mut brief: watch::Receiver<Brief>) -> Result<()> {
    let mut arguments = Vec::from_iter(std::env::args_os().skip(1));
    arguments.extend([OsString::from("--follow"), exec_root.into()]);
    loop {
        let (own, theirs) = net::UnixStream::pair()?;
        let mut child = sidecar::command(&arguments)
            .stdin(OwnedFd::from(theirs))
            .kill_on_drop(true)
            .spawn()?;
        let mut follower = connection(own)?;
        let status = loop {
            let message = brief.borrow_and_update().clone();
            // It fails only if the follower has ended.
            let _ = follower.send(&message).await;
            tokio::select! {
                status = child.wait() => break status?,
                changed = brief.changed() => changed?,
            }
        };
        if status.code().is_some_and(|code| code != 0) {
            bail!("the follower has failed");
        }
        sleep(RESTART_AFTER).await;
    }
}

fn connection(stream: net::UnixStream) -> io::Result<Connection> {
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream).map(Connection::new)
}

/// In the follower: applies what the stand-in learns, until that ends.
pub async fn follow<K: DeserializeOwned>(
    exec_root: &Path,
    networks: &cnm::Controller,
    tunnel_keys: watch::Sender<K>,
) -> Result<()> {
    let mut stand_in = connection(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let read_briefs = async {
        while let Ok(brief) = stand_in.receive::<Brief<Option<K>>>().await {
            if let Some(keys) = brief.tunnel_keys {
                tunnel_keys.send_replace(keys);
            }
            if let Err(error) = networks.deactivate_endpoints(&brief.withdrawn).await {
                tracing::warn!(%error, "cannot withdraw the names of a container");
            }
        }
    };
    feed::follow(exec_root, networks, read_briefs).await;
    Ok(())
}

/// Whoever runs this host's networks holds this lock, until it is dropped. It is a POSIX lock, because these tell their holder.
pub struct Lock(File);

impl Lock {
    pub fn open(exec_root: &Path) -> io::Result<Self> {
        File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(exec_root.join("networks.lock"))
            .map(Self)
    }

    pub fn try_take(&self) -> bool {
        // Other errors are ignored: some network file systems have no locks.
        !matches!(
            fcntl_lock(&self.0, FlockOperation::NonBlockingLockExclusive),
            Err(Errno::AGAIN | Errno::ACCESS)
        )
    }

    /// For the only daemon of this exec root. Fails until the follower, which this kills, has ended.
    pub fn take_from_follower(&self) -> Result<()> {
        if self.try_take() {
            return Ok(());
        }
        let held = fcntl_getlk(&self.0, &Flock::from(FlockType::WriteLock))?;
        if let Some(follower) = held.and_then(|lock| lock.pid) {
            kill_process(follower, Signal::KILL)?;
        }
        bail!("the process pontoon-follow does not end");
    }
}
