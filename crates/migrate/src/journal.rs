//! `<data-root>/migration.json`: says that Docker's data is here, or on its way in either direction.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use disk::Survives;
use serde::{Deserialize, Serialize};

use crate::inventory::{Inventory, Key, Kind, Side};
use crate::planner::compare;
use crate::roots::Roots;

const FILE: &str = "migration.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Journal {
    /// Pontoon has all the data, and its daemon may start.
    pub(crate) complete: bool,
    pub(crate) roots: Option<Roots>,
    /// The objects that Pontoon had before. Format 1 knows only the volumes among them.
    pub(crate) own: Option<BTreeSet<Key>>,
    /// The objects that the user has left with Docker.
    pub(crate) left: BTreeSet<Key>,
    pub(crate) unfinished: Option<Move>,
    /// Format 1 only: the volumes that Pontoon had before.
    own_volumes: BTreeSet<String>,
    /// Format 1 only: the containers that ran before the move, by id.
    pub(crate) running: BTreeMap<String, serde_json::Value>,
}

impl disk::json::Record for Journal {
    const FORMAT: u32 = 2;
}

/// A move, with all that is needed to finish it or to take it back.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Move {
    pub origin: Side,
    pub stage: Stage,
    /// The inventories of the origin and of the other engine before the move.
    pub source: Inventory,
    pub target: Inventory,
    /// The objects of `source` that stay behind.
    pub left: BTreeSet<Key>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The origin runs as before.
    Preparing,
    /// The origin has all the data, but it and its containers may have been stopped.
    Stopping,
    /// Neither engine may run.
    Moving,
    /// This engine has all the data, and is being started and checked.
    Starting(Side),
    /// Docker runs, and Pontoon's copies of its records are being removed.
    Tidying,
}

impl Move {
    pub fn moving(&self) -> Inventory {
        self.source.without(&self.left)
    }

    /// The objects that an engine has to show once the data is with it.
    pub fn expected(&self, side: Side) -> Inventory {
        if side == self.origin {
            self.source.clone()
        } else {
            self.moving()
        }
    }

    /// Compares what an engine shows with what it has to show.
    pub fn differences(&self, side: Side, found: &Inventory) -> Vec<String> {
        let expected = self.expected(side);
        // Docker cannot be told which addresses and ports to choose.
        let is_exact = self.origin == Side::Docker && side == Side::Pontoon;
        let mut all = compare::differences(&expected, found, is_exact);
        for container in found
            .containers
            .iter()
            .filter(|c| c.is_up() && expected.is_live)
        {
            let id = &container.id;
            if expected.container(id).is_none() && self.target.container(id).is_some() {
                all.push(format!(
                    "container {} was stopped, and has come alive",
                    container.name
                ));
            }
        }
        all
    }

    /// The engine that has all the data.
    pub fn holder(&self) -> Option<Side> {
        match self.stage {
            Stage::Preparing | Stage::Stopping => Some(self.origin),
            Stage::Moving => None,
            Stage::Starting(side) => Some(side),
            Stage::Tidying => Some(Side::Docker),
        }
    }
}

impl Journal {
    pub fn load(data_root: &Path) -> Result<Option<Self>> {
        let path = data_root.join(FILE);
        disk::json::load(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    pub(crate) fn save(&self, data_root: &Path) -> Result<()> {
        let path = data_root.join(FILE);
        disk::json::save(&path, self, Survives::PowerCut)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    pub(crate) fn remove(data_root: &Path) -> Result<()> {
        disk::remove_file(&data_root.join(FILE), Survives::PowerCut)
            .with_context(|| format!("cannot remove {FILE}"))
    }

    pub(crate) fn own_objects(&self) -> BTreeSet<Key> {
        let volumes = self.own_volumes.iter().map(|name| Kind::Volume.key(name));
        self.own.clone().unwrap_or_else(|| volumes.collect())
    }

    /// The data root that Docker had.
    pub fn dockers_root(&self) -> Option<&Path> {
        Some(&self.roots.as_ref()?.docker)
    }

    pub fn is_interrupted(&self) -> bool {
        !self.complete || self.unfinished.is_some()
    }

    /// Containers that started now could find their volumes missing, and create empty ones.
    pub fn check_complete(data_root: &Path) -> Result<()> {
        if Self::load(data_root)?.is_some_and(|journal| !journal.complete) {
            bail!(
                "a move between Docker and Pontoon was interrupted: run pontoon migrate --apply or --undo again"
            );
        }
        Ok(())
    }
}
