//! A manager's log, which moves with the node: the managers' votes and entries, and with them the swarm's objects.
//!
//! Docker keeps its log in `<docker>/swarm/raft/`. After the move that copy must never be used again: this manager has promised
//! more to the others since. So it gets another name, and `undo` writes a new one.

use std::path::Path;

use engine_types::{Error, Result};
use raft_store::{Key, LogCopy};
use swarm::ca::{self, Identity};

use super::files::{load_identity, rename};
use swarm_node::state_file;

const LOG: &str = "raft";
/// Docker's log as it was at the move.
const OLD_LOG: &str = "raft-before-move";
/// A log that is still being written.
const NEW_LOG: &str = "raft-new";

/// Reads the log of a Docker manager, which may be running. Fails if Pontoon could not continue it.
pub fn read(docker: &Path) -> Result<LogCopy> {
    let keys = ca::docker_log_keys(docker).map_err(Error::system)?;
    let log = LogCopy::from_docker(&docker.join(LOG), &keys).map_err(Error::system)?;
    log.check_fields().map_err(Error::system)?;
    Ok(log)
}

/// Copies the log to Pontoon's directory, which has the node's certificate already.
pub fn to_pontoon(docker: &Path, pontoon: &Path) -> Result<()> {
    let key = load_identity(pontoon)?.store_key().map_err(Error::system)?;
    let copied = read(docker)?.to_store(&pontoon.join(LOG), &key);
    copied.map_err(Error::system)
}

/// Makes sure that Docker's log is not used again.
pub fn retire(docker: &Path) -> Result<()> {
    // An interrupted way back may have left both.
    state_file::remove_dir(&docker.join(OLD_LOG))?;
    rename(&docker.join(LOG), &docker.join(OLD_LOG))
}

/// Whether Docker can start as a manager: its log is the one that it had, or that `to_docker` has written.
pub fn is_usable(docker: &Path) -> bool {
    docker.join(LOG).exists()
}

/// Fails for a manager that has no log yet.
pub fn check_joined(identity: &Identity) -> Result<()> {
    if identity.is_manager() && !identity.dir.join(LOG).exists() {
        return Err(Error::conflict(
            "this node has just become a manager, and has not joined the others yet: start pontoon once more",
        ));
    }
    Ok(())
}

fn read_pontoons(identity: &Identity) -> Result<LogCopy> {
    check_joined(identity)?;
    let key = identity.store_key().map_err(Error::system)?;
    let log = LogCopy::from_store(&identity.dir.join(LOG), &key).map_err(Error::system)?;
    log.check_fields().map_err(Error::system)?;
    Ok(log)
}

/// Replaces Docker's log by Pontoon's; removes it if the node is a worker now.
pub fn to_docker(identity: &Identity, docker: &Path) -> Result<()> {
    let log = docker.join(LOG);
    let new = docker.join(NEW_LOG);
    state_file::remove_dir(&new)?;
    let mut key = None;
    if identity.is_manager() {
        let copy = read_pontoons(identity)?;
        // The new log takes the space of the old one, because the disk may be full.
        state_file::remove_dir(&docker.join(OLD_LOG))?;
        let dockers = key.insert(Key::random().map_err(Error::system)?);
        copy.to_docker(&new, dockers).map_err(Error::system)?;
    }
    ca::set_docker_log_key(docker, key.as_ref()).map_err(Error::system)?;
    state_file::remove_dir(&log)?;
    if identity.is_manager() {
        rename(&new, &log)?;
    }
    state_file::remove_dir(&docker.join(OLD_LOG))
}
