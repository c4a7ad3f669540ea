//! Moves containers. A container belongs to the engine that has its writable layer.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use engine::offline::{Layer, Record, Store, remove_dir};
use rustix::mount::{UnmountFlags, unmount};

use super::{dockers_record, logs};
use crate::convert::record;
use crate::docker;
use crate::folders::{create_dir, exists, finish_transfer, rename, transfer};
use crate::inventory::{Container, Inventory, Key, Kind, Side};
use crate::journal::{Journal, Move};
use crate::request::{progress, tolerate};
use crate::roots::Roots;

pub async fn to_pontoon(roots: &Roots, current: &Move) -> Result<()> {
    // First, so that a dockerd that somebody starts runs no container without its data.
    for (id, dir) in docker::container_folders(&roots.docker.join("containers"))? {
        rename(&dir, &roots.containers_aside().join(id))?;
    }
    let moving = current.moving();
    let stores = roots.open_stores()?;
    Store::with(&roots.pontoon, async |store| {
        for (number, container) in (1..).zip(&moving.containers) {
            let Container { id, name, .. } = container;
            progress(format_args!(
                "container {number}/{} {name}",
                moving.containers.len()
            ));
            let upper = roots.upper(id);
            let layer = stores.writable_layer(id);
            let layer =
                layer.with_context(|| format!("the files of container {name} are not found"))?;
            finish_transfer(&layer, &upper)?;
            if exists(&upper) {
                continue;
            }
            if current.origin == Side::Docker {
                // The container has run since the survey.
                if let Some((option, _)) = Layer::examine(&layer)?.needs_option {
                    bail!("container {name} has written a file with overlayfs' option {option}");
                }
                let imported = import(roots, store, &moving, container).await;
                imported.with_context(|| format!("cannot convert container {name}"))?;
            }
            transfer(&layer, &upper)?;
        }
        Ok(())
    })
    .await
}

async fn import(
    roots: &Roots,
    store: &Store,
    moving: &Inventory,
    container: &Container,
) -> Result<()> {
    let dockers = roots.dockers_container(&container.id)?;
    let mut record = record::convert(&dockers)?;
    record::adapt(&mut record, container, moving)?;
    store.add_image_to(&mut record)?;
    store.set_container(&container.id, Some(&record)).await?;
    let dir = roots.container(&container.id);
    remove_dir(&dir);
    create_dir(&dir, 0o710)?;
    create_dir(&dir.join("work"), 0o755)?;
    create_dir(&dir.join("rootfs"), 0o755)?;
    logs::to_pontoon(&dockers, &roots.log(&container.id, &dockers))
}

pub async fn to_docker(
    roots: &Roots,
    journal: &Journal,
    current: &Move,
    staying: &BTreeSet<Key>,
) -> Result<()> {
    let is_rollback = current.origin == Side::Docker;
    let stores = roots.open_stores()?;
    let mut records = BTreeMap::new();
    let read = Store::with(&roots.pontoon, async |store| {
        records.clone_from(&store.containers);
        Ok(())
    });
    tolerate(read.await, is_rollback)?;
    // Before a rollback, some containers may not have got a record.
    let known = current.source.containers.iter();
    let mut names: BTreeMap<_, _> = known.map(|c| (c.id.clone(), c.name.clone())).collect();
    names.extend(
        records
            .iter()
            .map(|(id, record)| (id.clone(), record.name.clone())),
    );
    let folders = docker::container_folders(&roots.containers_aside())?;
    for (number, (id, dir)) in (1..).zip(&folders) {
        let key = Kind::Container.key(id);
        let name = names.get(id).unwrap_or(id);
        progress(format_args!("container {number}/{} {name}", folders.len()));
        let upper = roots.upper(id);
        let layer = stores.writable_layer(id);
        if let Some(layer) = &layer {
            finish_transfer(layer, &upper)?;
        }
        let returns = exists(&upper) && !staying.contains(&key);
        match layer {
            Some(layer) if returns => {
                // A container that has ended without its daemon leaves this mount.
                let _ = unmount(roots.container(id).join("rootfs"), UnmountFlags::DETACH);
                if let Some(record) = records.get(id) {
                    let is_up = current.source.container(id).is_some_and(Container::is_up);
                    let updated = update(roots, id, record, &names, is_up);
                    tolerate(
                        updated.with_context(|| format!("cannot update Docker's record of {name}")),
                        is_rollback,
                    )?;
                }
                transfer(&upper, &layer)?;
            }
            None if returns => {
                bail!("Docker's place for the files of container {name} is not found")
            }
            Some(layer) if !exists(&layer) && !journal.left.contains(&key) => {
                dockers_record::mark_removed(dir, id)?;
                create_dir(&layer, 0o755)?;
            }
            _ => {}
        }
        rename(dir, &roots.docker.join("containers").join(id))?;
    }
    Ok(())
}

fn update(
    roots: &Roots,
    id: &str,
    record: &Record,
    names: &BTreeMap<String, String>,
    is_up: bool,
) -> Result<()> {
    let dockers = roots.dockers_container(id)?;
    dockers_record::update(&dockers, record, names, is_up)?;
    logs::to_docker(&roots.log(id, &dockers), &dockers)
}

/// Removes the records and logs of the containers whose files Docker has.
pub async fn forget_returned(roots: &Roots) -> Result<()> {
    Store::with(&roots.pontoon, async |store| {
        for id in store.containers.keys() {
            if !roots.upper(id).try_exists()? {
                remove_dir(&roots.container(id));
                store.set_container(id, None).await?;
            }
        }
        Ok(())
    })
    .await
}

/// Keeps the restart policies of some containers from starting them together with their engine.
pub async fn hold(roots: &Roots, side: Side, is_held: impl Fn(&str) -> bool) -> Result<()> {
    if side == Side::Docker {
        for (id, dir) in docker::container_folders(&roots.docker.join("containers"))? {
            if let Ok(container) = docker::Container::read(&dir)
                && roots
                    .stores
                    .iter()
                    .any(|store| store.driver() == container.driver)
                && is_held(&id)
            {
                dockers_record::hold(&container)?;
            }
        }
        return Ok(());
    }
    Store::with(&roots.pontoon, async |store| {
        for (id, record) in store.containers.iter().filter(|(id, _)| is_held(id)) {
            let mut record = record.clone();
            record.state.held = true;
            store.set_container(id, Some(&record)).await?;
        }
        Ok(())
    })
    .await
}
