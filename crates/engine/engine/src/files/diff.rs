//! Compares the writable folder of an overlay mount with the layers below it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Stat};

use super::node::Node;
use super::overlay::{is_opaque, is_whiteout};
use super::tree::walk;

/// Memory for the list of changes, in bytes: about a million of them.
const MEMORY: usize = 128 << 20;
/// Memory for one change besides its path.
const OVERHEAD: usize = 64;

/// The numbers are those of Docker's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Modified = 0,
    Added = 1,
    Deleted = 2,
}

/// Lists what `upper` changes in `lower` (topmost layer first), sorted by path. As in Docker, a folder also counts as modified
/// if something in it has changed, and a removed folder is listed without its contents.
pub(crate) fn changes(upper: &Path, lower: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, Kind>> {
    let lower = lower.iter().map(|layer| Node::open(CWD, layer));
    let lower = Lower(lower.collect::<io::Result<_>>()?);
    let mut found = Found::default();
    // The folders that contain the current entry, from the root on.
    let mut parents: Vec<Parent> = Vec::new();
    walk(&Node::open(CWD, upper)?, Path::new(""), |entry| {
        let (node, path) = (entry.node, entry.path);
        parents.truncate(entry.depth);
        let Some(parent) = parents.last() else {
            parents.push(Parent {
                path: PathBuf::new(),
                layers: (0..lower.0.len()).collect(),
                opaque: false,
                listed: true,
            });
            return Ok(());
        };
        let (old, layers) = lower.find(path, &parent.layers)?;
        let change = match &old {
            _ if is_mount_point(path, &node.stat, old.is_none()) => None,
            None if is_whiteout(&node.stat) => return Ok(()),
            None => Some(Kind::Added),
            Some(_) if is_whiteout(&node.stat) => Some(Kind::Deleted),
            Some(old) => differs(old, &node.stat).then_some(Kind::Modified),
        };
        let opaque = parent.opaque || is_opaque(node);
        if let Some(kind) = change {
            found.add(&mut parents, path.to_owned(), kind)?;
        }
        if !node.kind().is_dir() {
            return Ok(());
        }
        parents.push(Parent {
            path: path.to_owned(),
            layers: layers.clone(),
            opaque,
            listed: change.is_some(),
        });
        if !opaque {
            return Ok(());
        }
        for &layer in &layers {
            for name in Node::open(&lower.0[layer], path)?.names()? {
                let name = name?;
                let old = path.join(&name);
                if Node::open(node, &name).is_err() && lower.find(&old, &layers)?.0.is_some() {
                    found.add(&mut parents, old, Kind::Deleted)?;
                }
            }
        }
        Ok(())
    })?;
    Ok(found.changes)
}

/// Whether the OCI runtime created this entry. Containers of release a3e5faf have their mount
/// points in the writable folder.
fn is_mount_point(path: &Path, stat: &Stat, is_new: bool) -> bool {
    let kind = FileType::from_raw_mode(stat.st_mode);
    match path.to_str() {
        Some("dev" | "etc" | "proc" | "sys") => kind.is_dir() && is_new,
        Some("etc/hostname" | "etc/hosts" | "etc/resolv.conf") => {
            kind.is_file() && stat.st_size == 0
        }
        _ => false,
    }
}

struct Parent {
    path: PathBuf,
    /// The lower layers that have this folder, topmost first.
    layers: Vec<usize>,
    /// Nothing of the lower layers is visible here.
    opaque: bool,
    /// It is already in the list of changes.
    listed: bool,
}

#[derive(Default)]
struct Found {
    changes: BTreeMap<PathBuf, Kind>,
    memory: usize,
}

impl Found {
    /// Adds a change, and the folders that contain it.
    fn add(&mut self, parents: &mut [Parent], path: PathBuf, kind: Kind) -> io::Result<()> {
        let folders = parents.iter_mut().rev().take_while(|parent| !parent.listed);
        let folders = folders.map(|parent| {
            parent.listed = true;
            (parent.path.clone(), Kind::Modified)
        });
        for (path, kind) in folders.chain([(path, kind)]) {
            self.memory += OVERHEAD + path.as_os_str().len();
            self.changes.insert(path, kind);
        }
        if self.memory > MEMORY {
            return Err(io::Error::other(format!(
                "too many changes: their list is larger than {} MiB",
                MEMORY >> 20
            )));
        }
        Ok(())
    }
}

/// The read-only layers, topmost first.
struct Lower(Vec<Node>);

impl Lower {
    /// Finds a path in the merged `layers`. If it is a folder, also returns those layers that have it.
    fn find(&self, path: &Path, layers: &[usize]) -> io::Result<(Option<Stat>, Vec<usize>)> {
        let (mut found, mut folders) = (None, Vec::new());
        for &layer in layers {
            let node = match Node::open(&self.0[layer], path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other?,
            };
            let stat = node.stat;
            let is_folder = node.kind().is_dir();
            if is_whiteout(&stat) || found.is_some() && !is_folder {
                break;
            }
            found.get_or_insert(stat);
            if !is_folder {
                break;
            }
            folders.push(layer);
            if is_opaque(&node) {
                break;
            }
        }
        Ok((found, folders))
    }
}

/// Compares like Docker. Folders change their size and time with their contents, which are compared anyway.
fn differs(old: &Stat, new: &Stat) -> bool {
    let same_time = old.st_mtime == new.st_mtime
        // Archives keep whole seconds only.
        && (old.st_mtime_nsec == new.st_mtime_nsec || old.st_mtime_nsec == 0 || new.st_mtime_nsec == 0);
    (old.st_mode, old.st_uid, old.st_gid, old.st_rdev)
        != (new.st_mode, new.st_uid, new.st_gid, new.st_rdev)
        || !FileType::from_raw_mode(new.st_mode).is_dir()
            && (old.st_size != new.st_size || !same_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_changes_is_bounded() {
        let (mut found, path) = (Found::default(), PathBuf::from("x".repeat(4000)));
        let refused = (0..40_000).find_map(|_| found.add(&mut [], path.clone(), Kind::Added).err());
        assert!(refused.unwrap().to_string().contains("too many changes"));
    }
}
