//! Takes the inventory of a stopped engine from its files.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result};
use engine::offline::{self, Record, Store};
use engine_types::id::short;

use crate::convert::{networks, record};
use crate::docker;
use crate::folders::exists;
use crate::inventory::{Container, Endpoint, Image, Inventory, Mount, Plugin, Side, Volume};
use crate::roots::Roots;

pub fn has_docker_volumes(root: &Path) -> bool {
    let folder = root.join("volumes");
    !engine::dockers_view::is_view(&folder)
        && docker::volumes(&folder).is_ok_and(|all| !all.is_empty())
}

/// Brings tags and digests into the form that Pontoon shows. Invalid ones stay as they are.
pub fn image_names<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    let names = names.filter(|name| !name.starts_with("<none>"));
    names
        .map(|name| offline::familiar_name(name).unwrap_or(name.to_owned()))
        .collect()
}

/// Lists what dockerd would show, and the containers that are set aside.
pub fn dockers(roots: &Roots) -> Result<Inventory> {
    let mut inventory = Inventory::default();
    let mut folders = docker::container_folders(&roots.docker.join("containers"))?;
    folders.extend(docker::container_folders(&roots.containers_aside())?);
    for (id, dir) in folders {
        let Ok(found) = docker::Container::read(&dir) else {
            // The survey says what is wrong with it.
            let name = short(&id).to_owned();
            inventory.containers.push(Container {
                id,
                name,
                ..Container::default()
            });
            continue;
        };
        if !found.is_task()
            && roots
                .stores
                .iter()
                .any(|store| store.driver() == found.driver)
        {
            let record = record::convert(&found).unwrap_or(Record {
                name: found.name,
                ..Record::default()
            });
            inventory.containers.push(container(&id, &record));
        }
    }
    for image in roots
        .open_stores()?
        .images
        .values()
        .filter(|image| !image.is_step)
    {
        inventory.images.push(Image {
            id: image.id.clone(),
            config: image.id.clone(),
            names: image_names(image.names.iter().map(String::as_str)),
        });
    }
    inventory.volumes = dockers_volumes(roots)?;
    inventory.networks = networks::listed(&networks::dockers(roots)?);
    inventory.plugins = plugins(roots, Side::Docker)?;
    Ok(inventory)
}

fn dockers_volumes(roots: &Roots) -> Result<Vec<Volume>> {
    let mut volumes = Vec::new();
    for (name, volume) in docker::volumes(&roots.dockers_volumes())? {
        volumes.push(Volume {
            name,
            driver: if volume.driver.is_empty() {
                "local".to_owned()
            } else {
                volume.driver
            },
            labels: volume.labels.unwrap_or_default(),
            options: volume.options.unwrap_or_default(),
        });
    }
    Ok(volumes)
}

fn plugins(roots: &Roots, side: Side) -> Result<Vec<Plugin>> {
    let all = docker::plugins(&roots.plugins(side))?.into_iter();
    let listed = all.map(|plugin| Plugin {
        id: plugin.id,
        name: plugin.name,
        is_enabled: plugin.is_enabled,
    });
    Ok(listed.collect())
}

/// Adds the volumes of disabled plugins, which a running engine does not list.
pub fn add_hidden_volumes(roots: &Roots, side: Side, inventory: &mut Inventory) -> Result<()> {
    let recorded = match side {
        Side::Docker => dockers_volumes(roots)?,
        Side::Pontoon => pontoons_volumes(roots)?,
    };
    for volume in recorded {
        let plugin = inventory.plugin(&volume.driver);
        if plugin.is_some_and(|plugin| !plugin.is_enabled)
            && inventory.volume(&volume.name).is_none()
        {
            inventory.volumes.push(volume);
        }
    }
    Ok(())
}

/// Adds what Docker's API does not say: the digests of the images' configurations, build steps
/// that containers were created from, and the options with which volumes are really mounted.
pub fn complete_dockers(roots: &Roots, inventory: &mut Inventory) -> Result<()> {
    let stores = roots.open_stores()?;
    for Container { image: id, .. } in &inventory.containers {
        if stores.images.contains_key(id) && !inventory.images.iter().any(|image| image.id == *id) {
            inventory.images.push(Image {
                id: id.clone(),
                ..Image::default()
            });
        }
    }
    for image in &mut inventory.images {
        if let Some(found) = stores.images.get(&image.id) {
            image.config = registry::digest(found.config.as_bytes());
            // With containerd's store, the list has the digest for only one of several repositories.
            image
                .names
                .extend(image_names(found.names.iter().map(String::as_str)));
        }
    }
    let mut volumes = docker::volumes(&roots.dockers_volumes())?;
    for volume in &mut inventory.volumes {
        if let Some(found) = volumes.remove(&volume.name) {
            volume.options = found.options.unwrap_or_default();
        }
    }
    Ok(())
}

pub async fn pontoons(roots: &Roots) -> Result<Inventory> {
    let mut inventory = Inventory {
        volumes: pontoons_volumes(roots)?,
        plugins: plugins(roots, Side::Pontoon)?,
        networks: networks::listed(&cnm::import::stored(&roots.networks())?),
        ..Inventory::default()
    };
    if !exists(&offline::database(&roots.pontoon)) {
        return Ok(inventory);
    }
    Store::with(&roots.pontoon, async |store| {
        for (id, record) in store
            .containers
            .iter()
            .filter(|(_, record)| !record.managed)
        {
            inventory.containers.push(container(id, record));
        }
        for (id, names) in store.images() {
            let names = names.into_iter().collect();
            inventory.images.push(Image {
                config: id.clone(),
                id,
                names,
            });
        }
        Ok(inventory)
    })
    .await
}

pub fn pontoons_volumes(roots: &Roots) -> Result<Vec<Volume>> {
    let mut volumes = Vec::new();
    for (folder, dir) in docker::entries(&roots.volumes())? {
        let driver = if exists(&dir.join("_data")) {
            Some("local".to_owned())
        } else {
            let file = dir.join(offline::VOLUME_DRIVER);
            disk::found(std::fs::read_to_string(&file))
                .with_context(|| format!("cannot read {}", file.display()))?
        };
        if let Some(driver) = driver
            && let Some(name) = offline::volume_name(&folder)
        {
            volumes.push(Volume {
                name,
                driver,
                labels: docker::json(&dir.join(offline::VOLUME_LABELS))?.unwrap_or_default(),
                options: docker::json(&dir.join(offline::VOLUME_OPTIONS))?.unwrap_or_default(),
            });
        }
    }
    Ok(volumes)
}

fn container(id: &str, record: &Record) -> Container {
    let networks = record.networks.keys();
    let mut container = Container {
        id: id.to_owned(),
        name: record.name.clone(),
        image: record.image_id.clone(),
        auto_remove: record.host_config.auto_remove,
        log_driver: record.host_config.log_config.r#type.clone(),
        has_interfaces: !record.interfaces.is_empty(),
        networks: networks
            .map(|name| (name.clone(), Endpoint::default()))
            .collect(),
        ..Container::default()
    };
    for point in record.mounts.iter().map(|mount| &mount.point) {
        let is_volume = point.r#type == "volume";
        if is_volume || point.r#type == "bind" {
            let mount = Mount {
                is_volume,
                source: if is_volume {
                    &point.name
                } else {
                    &point.source
                }
                .clone(),
                is_writable: point.rw,
            };
            container.mounts.insert(point.destination.clone(), mount);
        }
    }
    container
}
