//! Migrates the store of release a3e5faf: one manager's log in openraft's layout, not encrypted.
//!
//! | table | key | value |
//! |---|---|---|
//! | `log` | index | term and node (8 bytes each), kind (1 byte), `InternalRaftRequest` |
//! | `meta` | `format` | `1`. Only this layout has the key |
//! | `meta` | `snapshot`, `snapshot-meta` | `Snapshot`, and JSON with its last entry |
//!
//! Its objects become the first snapshot of a new file, which then takes the old file's place.

use std::path::Path;

use disk::Survives;
use prost::Message as _;
use raft::eraftpb::HardState;
use redb::{ReadableTable as _, TableError};
use serde_json::Value;
use swarm_wire::pb;

use crate::applied::Applied;
use crate::error::Error;
use crate::key::Key;
use crate::object::Object;
use crate::state::State;
use crate::storage::{self, Batch, Disk, FILE, LOG, META, Position, RAFT_ID, storage};

/// The kind of entry that changes objects.
const REQUEST: u8 = 1;

/// The rows of the old file.
struct Rows {
    /// Description and contents.
    snapshot: Option<(Vec<u8>, Vec<u8>)>,
    log: Vec<(u64, Vec<u8>)>,
}

/// Converts the store in `dir` if it has the old layout. The old file stays as it is until the new
/// one is on the disk.
pub fn migrate(dir: &Path, key: &Key) -> Result<(), Error> {
    let file = dir.join(FILE);
    if !file.exists() {
        return Ok(());
    }
    // Its lock keeps other processes out until the end.
    let old = storage::open_file(dir)?;
    let Some(rows) = old.read(read_rows).map_err(storage)? else {
        return Ok(());
    };
    let mut applied = replay(rows)?;
    let raft_id = take_manager(&mut applied)?;

    let staging = dir.join("migrating");
    let failed = |error| Error::Storage(format!("{}: {error}", staging.display()));
    disk::remove_file(&staging.join(FILE), Survives::Crash).map_err(failed)?;
    let new = Disk::open(&staging, key)?;
    new.write(&Batch {
        raft_id: Some(raft_id),
        hard_state: Some(&HardState {
            term: applied.last.term,
            vote: 0,
            commit: applied.last.index,
        }),
        snapshot: Some(new.write_parts(&applied.to_snapshot()?)?),
        purge: Some(applied.last),
        ..Batch::default()
    })?;
    new.close();
    disk::rename(&staging.join(FILE), &file, Survives::PowerCut).map_err(failed)?;
    tracing::info!(file = %file.display(), "migrated the managers' store to SwarmKit's layout");
    std::fs::remove_dir(&staging).map_err(failed)
}

/// Returns `None` if the file has today's layout.
fn read_rows(tx: &redb::ReadTransaction) -> Result<Option<Rows>, redb::Error> {
    let meta = match tx.open_table(META) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        meta => meta?,
    };
    let get = |key| meta.get(key).map(|row| row.map(|row| row.value().to_vec()));
    // Each release adds its own keys to the other's file before it fails to start on it.
    if get("format")?.is_none() || get(RAFT_ID)?.is_some() {
        return Ok(None);
    }
    let mut log = Vec::new();
    for row in tx.open_table(LOG)?.iter()? {
        let (index, entry) = row?;
        log.push((index.value(), entry.value().to_vec()));
    }
    let snapshot = get("snapshot-meta")?.zip(get("snapshot")?);
    Ok(Some(Rows { snapshot, log }))
}

/// Applies the log to the snapshot. With one manager, every entry on the disk is committed.
fn replay(rows: Rows) -> Result<Applied, Error> {
    let damaged = |what: &str| Error::Storage(format!("{what} of the previous store is damaged"));
    let snapshot = rows.snapshot.as_ref();
    let restored = snapshot.map(|(meta, data)| restore(meta, data).ok_or(damaged("the snapshot")));
    let mut applied = restored.transpose()?.unwrap_or_default();
    let first = snapshot.map_or(0, |_| applied.last.index.saturating_add(1));
    let entries = rows.log.iter().filter(|(index, _)| *index >= first);
    for (expected, (index, entry)) in (first..).zip(entries) {
        let done = (*index == expected).then(|| apply(&mut applied, *index, entry));
        done.flatten()
            .ok_or_else(|| damaged(&format!("entry {expected}")))?;
    }
    Ok(applied)
}

fn restore(meta: &[u8], data: &[u8]) -> Option<Applied> {
    let meta: Value = serde_json::from_slice(meta).ok()?;
    let last = &meta["last_log_id"];
    let version = meta["snapshot_id"].as_str()?.parse().ok()?;
    Some(Applied {
        last: Position {
            index: last["index"].as_u64()?,
            term: last["leader_id"]["term"].as_u64()?,
        },
        state: State::from_snapshot(version, pb::Snapshot::decode(data).ok()?.store?),
        ..Applied::default()
    })
}

/// Applies an entry by that release's rules. `None` if it is damaged.
fn apply(applied: &mut Applied, index: u64, entry: &[u8]) -> Option<()> {
    let (term, rest) = entry.split_first_chunk()?;
    let (kind, request) = rest.get(8..)?.split_first()?;
    let term = u64::from_le_bytes(*term);
    applied.last = Position { index, term };
    if *kind != REQUEST {
        return Some(());
    }
    let request = pb::InternalRaftRequest::decode(request).ok()?;
    let state = &mut applied.state;
    // A transaction that ran on an outdated version had no effect.
    if request.id != state.version {
        return Some(());
    }
    state.version = index;
    for action in request.action {
        let mut object = Object::from_target(action.target.clone()?);
        if action.action() == pb::StoreActionKind::StoreActionRemove {
            state.delete(object.kind(), object.id());
        } else {
            object.meta_mut().version = Some(pb::Version { index });
            state.restore(&object);
        }
    }
    Some(())
}

/// Moves the manager's Raft id and address from its node to the members, and returns the id.
fn take_manager(applied: &mut Applied) -> Result<u64, Error> {
    let found = applied.state.nodes.values().find_map(|node| {
        let mut node = pb::Node::clone(node);
        Some((node.manager_status.take()?, node))
    });
    let (status, node) =
        found.ok_or_else(|| Error::Storage("the previous store names no manager".into()))?;
    let member = pb::RaftMember {
        raft_id: status.raft_id,
        node_id: node.id.clone(),
        addr: status.addr,
        status: None,
    };
    applied.members.insert(member.raft_id, member);
    applied.state.restore(&node.into());
    Ok(status.raft_id)
}
