//! Where both engines keep their data, and what Docker has.

use std::collections::BTreeMap;
use std::path::PathBuf;

use docker_data::{Container, Containerd, Image, Overlay2, Volume};
use engine_types::Result;

use super::folders::exists;
use super::networks;

#[derive(Clone, Debug)]
pub struct Roots {
    pub docker: PathBuf,
    /// The root of containerd, if dockerd does not start it itself.
    pub containerd: Option<PathBuf>,
    pub pontoon: PathBuf,
}

pub(super) struct Docker {
    root: PathBuf,
    containerd: Containerd,
    /// Also those that are set aside.
    pub containers: Vec<Container>,
    pub images: Vec<Image>,
    pub volumes: BTreeMap<String, Volume>,
    pub networks: Vec<cnm::model::Network>,
}

impl Roots {
    /// Has Docker's folders of containers, and its database of volumes, while the data is with us.
    pub(super) fn aside(&self) -> PathBuf {
        self.docker.join("moved-to-pontoon")
    }

    pub(super) fn container(&self, id: &str) -> PathBuf {
        self.pontoon.join("containers").join(id)
    }

    /// Docker's folder of volumes, wherever it is now.
    pub(super) fn dockers_volumes(&self) -> PathBuf {
        let aside = self.aside().join("volumes");
        if exists(&aside) {
            aside
        } else {
            self.docker.join("volumes")
        }
    }

    /// The names that Docker's networks give their bridges.
    pub fn bridges(&self) -> Result<Vec<String>> {
        let networks = docker_data::networks(&self.docker)?.into_iter();
        // That of the default network may be the user's own (`--bridge`).
        let networks = networks.filter(|network| network.name != "bridge");
        Ok(networks
            .filter_map(|mut network| network.options.remove("com.docker.network.bridge.name"))
            .collect())
    }

    pub(super) fn read(&self) -> Result<Docker> {
        let mut containers = docker_data::containers(&self.docker.join("containers"))?;
        containers.extend(docker_data::containers(&self.aside().join("containers"))?);
        // One that dockerd has run in earlier years may be left beside the host's.
        let own = self.docker.join("containerd/daemon");
        let mut stores = Vec::new();
        for root in [&own].into_iter().chain(&self.containerd) {
            let store = Containerd::open(root)?;
            stores.push((store.images()?, store));
        }
        stores.sort_by_key(|(images, _)| images.len());
        let (mut images, containerd) = stores.swap_remove(stores.len() - 1);
        // Later names win: containerd's store is the newer one where both have images.
        let used = containers
            .iter()
            .map(|container| container.image.as_str())
            .collect();
        images.splice(0..0, Overlay2(&self.docker).images(&used)?);
        let all = docker_data::networks(&self.docker)?;
        let networks = all
            .iter()
            .filter(|network| !cnm::model::is_predefined(&network.name));
        Ok(Docker {
            root: self.docker.clone(),
            containerd,
            containers,
            images,
            volumes: docker_data::volumes(&self.dockers_volumes())?,
            networks: networks.map(networks::convert).collect::<Result<_>>()?,
        })
    }
}

impl Docker {
    /// Where a container's writable layer belongs.
    pub fn writable_layer(&self, id: &str) -> Option<PathBuf> {
        Overlay2(&self.root)
            .writable_layer(id)
            .or_else(|| self.containerd.writable_layer(id))
    }

    pub fn image_of(&self, container: &Container) -> Option<&Image> {
        self.images
            .iter()
            .find(|image| image.id == container.image && image.layers.is_some())
    }

    /// The writable layer of a container that can move and has not yet.
    pub fn movable_layer(&self, container: &Container) -> Option<PathBuf> {
        self.image_of(container).filter(|_| !container.is_task())?;
        self.writable_layer(&container.id)
            .filter(|layer| exists(layer))
    }
}
