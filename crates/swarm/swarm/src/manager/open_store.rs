//! Opens the managers' store: on this node's disk, or in the external store that the daemon was started with.

use std::fs;
use std::io::ErrorKind;

use raft_store::{Member, Message, Start, Store};
use swarm_wire::pb;
use tokio::sync::mpsc;

use super::error::Error;
use crate::ca::Identity;
use crate::replica::config::Config;

/// A file in the store's directory that names the external store. It shows that this node is a manager there, and keeps the daemon
/// from starting without it.
const EXTERNAL: &str = "external-store";

pub(super) async fn open(
    config: &Config,
    identity: &Identity,
    start: Start,
) -> Result<(Store, mpsc::Receiver<Message>), Error> {
    let dir = config.dir.join("raft");
    let file = dir.join(EXTERNAL);
    let stored = match fs::read_to_string(&file) {
        Ok(location) => Some(location),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(Error::Other(format!("{}: {error}", file.display()))),
    };
    let Some(external) = &config.external else {
        if let Some(location) = stored {
            return Err(Error::Other(format!(
                "this swarm's managers keep their objects in {location}: start the daemon with --swarm-store={location}"
            )));
        }
        return Ok(Store::open(dir, identity.store_key()?, start).await?);
    };
    let first = match start {
        Start::First { node_id, addr } => Some(pb::RaftMember {
            raft_id: rand::random_range(1..u64::MAX >> 1),
            node_id,
            addr,
            status: None,
        }),
        Start::Again if stored.is_none() => {
            return Err(Error::Other(
                "this swarm's managers keep their objects themselves: start the daemon without --swarm-store".into(),
            ));
        }
        Start::Joined(_) | Start::Again => None,
        Start::Alone { .. } => {
            return Err(Error::Other(
                "with --swarm-store, the managers that are left need no new cluster".into(),
            ));
        }
    };
    let member = Member {
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.node_id.clone(),
        keys: identity.shared_keys()?,
    };
    let opened = Store::open_external(external.clone(), member, first).await?;
    let location = external.location.as_bytes();
    disk::create_dirs(&dir, 0o700)
        .and_then(|()| disk::replace_file(&file, location, 0o600, disk::Survives::PowerCut))
        .map_err(|error| Error::Other(format!("{}: {error}", file.display())))?;
    Ok(opened)
}
