//! A manager's question to a node before it places a container, and the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engine_types::volume;
use serde::{Deserialize, Serialize};

pub use crate::compose::Labels;
use crate::planner::Usage;

/// The things that a new container needs.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Question {
    pub image: String,
    pub platform: String,
    pub wants_image_names: bool,
    pub volumes: BTreeSet<String>,
    pub networks: BTreeSet<String>,
    pub paths: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
}

/// A node's containers, and the things of a [`Question`] that it has.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    pub containers: Vec<Container>,
    /// The labels that the first Swarm gave to every node.
    pub labels: Labels,
    pub image: Option<Image>,
    pub image_names: Vec<String>,
    /// Whether each volume keeps its data on this node.
    pub volumes: BTreeMap<String, bool>,
    /// The names of local networks, by the reference in the question.
    pub networks: BTreeMap<String, String>,
    pub paths: BTreeSet<String>,
    /// Those of `paths` that are empty folders, or that a container will create when it starts.
    pub empty_paths: BTreeSet<String>,
    /// Those that are sockets or devices.
    pub special_paths: BTreeSet<String>,
    /// Those of `volumes` that were created without a node's name and have neither users nor data on this node.
    pub movable_volumes: BTreeMap<String, volume::CreateRequest>,
    pub addresses: BTreeSet<IpAddr>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub labels: Labels,
    /// `None` if it has exited, or belongs to a task, which the manager counts itself.
    pub usage: Option<Usage>,
}

#[derive(Serialize, Deserialize)]
pub struct Image {
    pub id: String,
    pub architecture: String,
}

impl Inventory {
    pub(crate) fn has_data_at(&self, path: &str) -> bool {
        self.paths.contains(path)
            && !self.empty_paths.contains(path)
            && !self.special_paths.contains(path)
    }

    /// Whether it has the volume, which cannot follow a container to another node.
    pub fn keeps_volume(&self, name: &str) -> bool {
        self.volumes.contains_key(name) && !self.movable_volumes.contains_key(name)
    }

    /// Counts the source of a bind mount that is created when its container starts.
    pub fn expect_path(&mut self, path: &str) {
        if self.paths.insert(path.to_owned()) {
            self.empty_paths.insert(path.to_owned());
        }
    }
}
