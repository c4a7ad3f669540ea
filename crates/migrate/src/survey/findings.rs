//! The state of a survey, and the examination of folders that all its parts need.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use engine::offline::Layer;

use super::space::Space;
use crate::docker::Stores;
use crate::inventory::{Inventory, Kind};
use crate::journal::Move;
use crate::plan::Plan;
use crate::planner::Obstacles;
use crate::request::Request;
use crate::roots::Roots;

pub struct Survey<'a> {
    pub request: &'a Request,
    pub roots: &'a Roots,
    pub current: &'a Move,
    pub moving: Inventory,
    pub stores: Stores,
    pub mount_points: Vec<PathBuf>,
    pub plan: &'a mut Plan,
    pub obstacles: Obstacles,
    pub space: Space,
}

impl<'a> Survey<'a> {
    pub fn new(
        request: &'a Request,
        roots: &'a Roots,
        current: &'a Move,
        plan: &'a mut Plan,
    ) -> Result<Self> {
        Ok(Self {
            request,
            roots,
            current,
            moving: current.moving(),
            stores: roots.open_stores()?,
            mount_points: mount_points()?,
            plan,
            obstacles: Obstacles::default(),
            space: Space::default(),
        })
    }

    /// Takes the error of a check as an object's obstacle. Its text continues the object's name.
    pub fn note(&mut self, kind: Kind, id: &str, result: Result<()>) {
        if let Err(error) = result {
            self.obstacles.add(kind, id, format!("{error:#}"));
        }
    }

    /// Measures a layer, and fails unless it can move as it is.
    pub fn examine(&self, folder: &Path) -> Result<Layer> {
        let unreadable = |error| {
            anyhow::anyhow!(
                "has files that cannot be read ({}: {error}): create it again",
                folder.display()
            )
        };
        let folder = folder.canonicalize().map_err(unreadable)?;
        if let Some(point) = self
            .mount_points
            .iter()
            .find(|point| point.starts_with(&folder))
        {
            bail!(
                "has a file system mounted at {}: unmount it",
                point.display()
            );
        }
        let layer = Layer::examine(&folder).map_err(unreadable)?;
        if let Some((option, path)) = &layer.needs_option {
            bail!(
                "has {path:?} in a form that needs overlayfs' option {option}, which Pontoon does not use: \
                 save it (docker commit, docker save), and load it after the move"
            );
        }
        Ok(layer)
    }
}

pub fn mount_points() -> Result<Vec<PathBuf>> {
    disk::mount_points().context("cannot list the mounts")
}
