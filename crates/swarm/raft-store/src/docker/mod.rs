//! The files of Docker's managers: `<data-root>/swarm/raft/`.
//!
//! ```text
//!   snap-v3-encrypted/<term>-<index>.snap     the objects and managers up to an entry         (`snapshot`)
//!   wal-v3-encrypted/<number>-<index>.wal     entries, votes, and which snapshots there are   (`wal`)
//! ```
//!
//! The formats are etcd's. SwarmKit encrypts the data of each entry and snapshot (`sealed`).

mod sealed;
pub(crate) mod snapshot;
pub(crate) mod wal;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use prost::Message as _;
use swarm_wire::pb;

use crate::error::Error;
use crate::key::Key;
use crate::transfer::LogCopy;

const WAL: &str = "wal-v3-encrypted";
const SNAPSHOTS: &str = "snap-v3-encrypted";

impl LogCopy {
    /// Reads the log of a Docker manager. While one of its keys is being replaced, a manager has two.
    ///
    /// Like Docker, it ignores a last record that was written only in part: nobody was told of it.
    pub fn from_docker(dir: &Path, keys: &[Key]) -> Result<Self, Error> {
        let snapshot = read_newest_snapshot(&dir.join(SNAPSHOTS))?;
        let snapshot = snapshot
            .map(|mut snapshot| {
                snapshot.data = sealed::open(keys, &snapshot.data)?;
                Ok(snapshot)
            })
            .transpose()
            .map_err(|error: String| failed(&dir.join(SNAPSHOTS), error))?;
        let start = snapshot.as_ref().map_or_default(|s| s.last);
        let wal = dir.join(WAL);
        let read = || {
            let mut log = wal::parse(&read_wal_files(&wal, start.index)?, start)?;
            for entry in &mut log.entries {
                entry.data = sealed::open(keys, &entry.data)
                    .map_err(|error| format!("entry {}: {error}", entry.index))?;
            }
            let member = pb::RaftMember::decode(log.metadata.as_slice())
                .map_err(|error| format!("the manager's id: {error}"))?;
            Ok((member, log))
        };
        let (member, log) = read().map_err(|error: String| failed(&wal, error))?;
        Self::new(member.raft_id, log.hard_state, snapshot, log.entries)
    }

    /// Writes the files from which a Docker manager starts. The directory must not exist.
    pub fn to_docker(&self, dir: &Path, key: &Key) -> Result<(), Error> {
        let write = || {
            for dir in [dir, &dir.join(WAL), &dir.join(SNAPSHOTS)] {
                DirBuilder::new()
                    .mode(0o700)
                    .create(dir)
                    .map_err(|error| error.to_string())?;
            }
            if let Some(stored) = &self.snapshot {
                let sealed = sealed::seal(key, &stored.data)?;
                let bytes = snapshot::encode(stored.last, self.snapshot_voters()?, sealed);
                let name = format!("{:016x}-{:016x}.snap", stored.last.term, stored.last.index);
                write_file(&dir.join(SNAPSHOTS), &name, &bytes)?;
            }
            let mut entries = self.entries.clone();
            for entry in &mut entries {
                entry.data = sealed::seal(key, &entry.data)?;
            }
            let log = wal::Wal {
                metadata: self.member()?.encode_to_vec(),
                hard_state: self.hard_state.clone(),
                entries,
            };
            let start = self.snapshot.as_ref().map_or_default(|s| s.last);
            let name = format!("{:016x}-{:016x}.wal", 0, 0);
            write_file(&dir.join(WAL), &name, &wal::encode(&log, start))
        };
        write().map_err(|error: String| failed(dir, error))
    }
}

fn failed(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::Storage(format!("{}: {error}", path.display()))
}

/// Names of the files with this ending, in order. None if there is no such directory.
fn names(dir: &Path, ending: &str) -> Result<Vec<String>, String> {
    let read = match fs::read_dir(dir) {
        Ok(read) => read,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error.to_string()),
    };
    let names = read.flatten().map(|entry| entry.file_name().into_string());
    let mut names: Vec<_> = names.flatten().filter(|n| n.ends_with(ending)).collect();
    names.sort();
    Ok(names)
}

/// Skips damaged files, as Docker does: it writes a snapshot only after the log, which still has the entries then.
fn read_newest_snapshot(dir: &Path) -> Result<Option<crate::storage::Stored>, Error> {
    let names = names(dir, ".snap").map_err(|error| failed(dir, error))?;
    for name in names.iter().rev() {
        let path = dir.join(name);
        let bytes = fs::read(&path).map_err(|error| failed(&path, error))?;
        match snapshot::parse(&bytes) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(error) => tracing::warn!(path = %path.display(), error, "ignoring a snapshot"),
        }
    }
    Ok(None)
}

/// Returns the log's files from the one that contains the entry `start`. A name has the file's number and its first entry.
fn read_wal_files(dir: &Path, start: u64) -> Result<Vec<Vec<u8>>, String> {
    let mut files = Vec::new();
    for name in names(dir, ".wal")? {
        let numbers = name.strip_suffix(".wal").and_then(|n| n.split_once('-'));
        let number = |text| u64::from_str_radix(text, 16).ok();
        let numbers = numbers.and_then(|(n, index)| Some((number(n)?, number(index)?)));
        let (n, index) = numbers.ok_or_else(|| format!("{name} is not a name of a log file"))?;
        if index <= start {
            files.clear();
        }
        files.push((n, name));
    }
    if files.is_empty() {
        return Err("there is no log".into());
    }
    if files.windows(2).any(|pair| pair[0].0 + 1 != pair[1].0) {
        return Err("one of the log's files is missing".into());
    }
    let read = |(_, name): &(_, String)| {
        fs::read(dir.join(name)).map_err(|error| format!("{name}: {error}"))
    };
    files.iter().map(read).collect()
}

fn write_file(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), String> {
    let write = || {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(dir.join(name))?;
        file.write_all(bytes)?;
        file.sync_all()?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|error: std::io::Error| format!("{name}: {error}"))
}
