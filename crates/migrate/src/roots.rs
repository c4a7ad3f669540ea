//! The places where both engines keep their data.

use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::docker::{self, Store, Stores};
use crate::folders::{exists, is_same_mount};
use crate::inventory::Side;
use crate::node::DataRoots;

/// The file in Pontoon's data root with the settings that keep a former behaviour.
pub const KEPT_SETTINGS: &str = "kept-settings.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Roots {
    pub docker: PathBuf,
    pub docker_exec: Option<PathBuf>,
    /// The image store that Docker uses. Release 0f95895 took the containers of all stores.
    pub stores: Vec<Store>,
    /// Pontoon's folder of volumes is a link to Docker's, and no volume is renamed.
    pub shares_volumes: bool,
    /// The journal lies in this folder, so it does not name it.
    #[serde(skip)]
    pub pontoon: PathBuf,
}

impl Roots {
    pub fn open_stores(&self) -> Result<Stores> {
        Ok(Stores::open(&self.docker, &self.stores)?)
    }

    pub fn node(&self) -> DataRoots {
        DataRoots {
            docker: self.docker.clone(),
            pontoon: self.pontoon.clone(),
        }
    }

    /// The folder with Docker's records of containers and volumes while Pontoon has the data.
    pub fn aside(&self) -> PathBuf {
        self.docker.join("moved-to-pontoon")
    }

    pub fn containers_aside(&self) -> PathBuf {
        let containers = self.docker.join("containers");
        if is_same_mount(&containers, &self.docker) || engine::dockers_view::is_view(&containers) {
            self.aside().join("containers")
        } else {
            containers.join("moved-to-pontoon")
        }
    }

    /// Docker's record of a container, wherever it is now.
    pub fn dockers_container(&self, id: &str) -> Result<docker::Container> {
        let mut dir = self.containers_aside().join(id);
        if !exists(&dir) {
            dir = self.docker.join("containers").join(id);
        }
        Ok(docker::Container::read(&dir)?)
    }

    /// Docker's folder of volumes, wherever it is now.
    pub fn dockers_volumes(&self) -> PathBuf {
        let aside = self.aside().join("volumes");
        if exists(&aside) {
            aside
        } else {
            self.docker.join("volumes")
        }
    }

    pub fn volumes(&self) -> PathBuf {
        self.pontoon.join("volumes")
    }

    pub fn plugins(&self, side: Side) -> PathBuf {
        match side {
            Side::Docker => self.docker.join("plugins"),
            Side::Pontoon => self.pontoon.join("plugins"),
        }
    }

    pub fn dockers_plugin_blob(&self, hash: &str) -> PathBuf {
        self.docker.join("plugins/storage/blobs/sha256").join(hash)
    }

    pub fn networks(&self) -> PathBuf {
        self.pontoon.join("network")
    }

    pub fn container(&self, id: &str) -> PathBuf {
        self.pontoon.join("containers").join(id)
    }

    /// The place of a container's writable layer under Pontoon.
    pub fn upper(&self, id: &str) -> PathBuf {
        self.container(id).join("upper")
    }

    /// The file that Pontoon writes the log of one of Docker's containers to.
    pub fn log(&self, id: &str, container: &docker::Container) -> PathBuf {
        let name = engine::offline::log_name(id, &container.host_config.log_config);
        self.container(id).join(name)
    }

    /// Whether emptying Docker's root would take data from Pontoon.
    pub fn is_inside_docker(&self) -> bool {
        let resolved = |path: PathBuf| path.canonicalize().unwrap_or(path);
        let is_inside = |path| resolved(path).starts_with(resolved(self.docker.clone()));
        is_inside(self.pontoon.clone()) || self.shares_volumes && is_inside(self.dockers_volumes())
    }
}
