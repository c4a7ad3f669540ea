//! Adds up the bytes and inodes that a move needs on each disk.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use engine::offline::Layer;
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::plan::{Plan, megabytes};

pub const BLOCK: u64 = 4096;
/// The space for a file's name in its folder, and for its compressed tar header.
const ENTRY: u64 = 128;

#[derive(Default)]
pub struct Space {
    /// The needs by the number of their device.
    disks: BTreeMap<u64, Need>,
    copied: u64,
}

struct Need {
    path: PathBuf,
    bytes: u64,
    inodes: u64,
}

impl Space {
    pub fn add(&mut self, path: &Path, bytes: u64, inodes: u64) {
        let existing = path
            .ancestors()
            .find_map(|path| Some((path, path.metadata().ok()?)));
        if let Some((path, found)) = existing {
            let need = self.disks.entry(found.dev()).or_insert(Need {
                path: path.to_owned(),
                bytes: 0,
                inodes: 0,
            });
            need.bytes += bytes;
            need.inodes += inodes;
            if path.components().count() < need.path.components().count() {
                need.path = path.to_owned();
            }
        }
    }

    /// Adds a tree of hard links, which needs folders of its own.
    pub fn add_links(&mut self, to: &Path, layer: &Layer) {
        let folders = layer.folders + 3;
        self.add(to, folders * BLOCK + layer.files * ENTRY, folders);
    }

    pub fn add_copy(&mut self, to: &Path, layer: &Layer) {
        self.add_links(to, layer);
        self.add(to, layer.file_bytes, layer.files);
        self.copied += layer.file_bytes;
    }

    pub fn check(&self, plan: &mut Plan) {
        if self.copied > 0 {
            let step = format!(
                "copies {} to {}, which is on another file system",
                megabytes(self.copied),
                plan.to.display()
            );
            plan.steps.push(step);
        }
        for need in self.disks.values() {
            plan.bytes_needed += need.bytes;
            plan.first.extend(need.blocker());
        }
    }
}

impl Need {
    fn blocker(&self) -> Option<String> {
        let path = self.path.display();
        let disk = match statvfs(&self.path) {
            Ok(disk) => disk,
            Err(error) => return Some(format!("the free space of {path} is not known: {error}")),
        };
        // The blocks that are reserved for root are of no use to the containers' users.
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
            Some(format!("{path} is read-only: mount it writable"))
        } else if free < self.bytes {
            Some(format!(
                "make room: {path} has only {} free, and needs {}",
                megabytes(free),
                megabytes(self.bytes)
            ))
        } else if disk.f_files > 0 && disk.f_ffree < self.inodes {
            Some(format!(
                "make room: {path} has only {} free inodes, and needs {}",
                disk.f_ffree, self.inodes
            ))
        } else {
            None
        }
    }
}
