//! `<data-root>/migration.json`: says that Docker's data is here, or on its way in either direction.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use disk::Survives;
use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::error::Doing;

const FILE: &str = "migration.json";

/// IPv4 and IPv6 address by the network's name.
pub type Addresses = BTreeMap<String, [String; 2]>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Journal {
    /// Nothing is on its way.
    pub complete: bool,
    /// The containers that ran before their engine was stopped for the move, by id.
    pub running: BTreeMap<String, Addresses>,
    /// Volumes that were here before, and stay at an undo.
    pub own_volumes: BTreeSet<String>,
}

impl disk::json::Record for Journal {
    const FORMAT: u32 = 1;
}

impl Journal {
    pub fn load(data_root: &Path) -> Result<Option<Self>> {
        let path = data_root.join(FILE);
        disk::json::load(&path).doing(format!("read {}", path.display()))
    }

    pub fn save(&self, data_root: &Path) -> Result<()> {
        let path = data_root.join(FILE);
        disk::json::save(&path, self, Survives::PowerCut).doing(format!("write {}", path.display()))
    }

    pub fn remove(data_root: &Path) -> Result<()> {
        disk::remove_file(&data_root.join(FILE), Survives::PowerCut).doing(format!("remove {FILE}"))
    }

    /// Containers that started now could find their volumes missing, and create empty ones.
    pub fn check_complete(data_root: &Path) -> Result<()> {
        if Self::load(data_root)?.is_some_and(|journal| !journal.complete) {
            return Err(Error::conflict(
                "a move between Docker and Pontoon was interrupted: run pontoon migrate --apply or --undo again",
            ));
        }
        Ok(())
    }
}
