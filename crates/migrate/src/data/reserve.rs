//! Sets space aside for a rollback, which has to work on a disk that has filled up.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use rustix::fs::{FallocateFlags, fallocate};

use crate::inventory::Inventory;
use crate::roots::Roots;

/// A file in each data root, which is removed when this is dropped.
pub struct Reserve<'a>(&'a Roots);

fn files(roots: &Roots) -> [PathBuf; 2] {
    [&roots.docker, &roots.pontoon].map(|root| root.join("migration.reserve"))
}

impl<'a> Reserve<'a> {
    /// The space for the journal, the databases and the containers' records.
    pub fn size(inventory: &Inventory) -> u64 {
        (4 << 20) + (64 << 10) * inventory.containers.len() as u64
    }

    pub fn take(roots: &'a Roots, inventory: &Inventory) -> Result<Self> {
        let reserve = Self(roots);
        for path in files(roots) {
            let fill =
                |file| match fallocate(file, FallocateFlags::empty(), 0, Self::size(inventory)) {
                    Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
                    other => Ok(other?),
                };
            let filled = std::fs::File::create(&path).and_then(fill);
            filled.with_context(|| format!("cannot reserve space in {}", path.display()))?;
        }
        Ok(reserve)
    }

    pub fn release(roots: &Roots) {
        for path in files(roots) {
            // The step that needs the space reports its lack.
            let _ = disk::remove_file(&path, disk::Survives::PowerCut);
        }
    }
}

impl Drop for Reserve<'_> {
    fn drop(&mut self) {
        Self::release(self.0);
    }
}
