//! Moves the data between the engines.
//!
//! | what | to Pontoon | back |
//! |---|---|---|
//! | images | hard links: both engines have them | |
//! | networks | records are converted: both have them | |
//! | volumes | renamed, or shared through a link | the same, with the new ones |
//! | plugins | renamed, or copied to another disk | the same, with the new ones |
//! | writable layers | renamed, or copied to another disk | the same |
//! | containers' records | converted; Docker's are set aside | updated and put back |
//! | logs | copied | new lines are appended |
//!
//! Each step sees by itself whether it is done, so either direction can follow an interruption.
//! Pontoon's records stay until Docker has passed the comparison: only [`tidy`] removes them.

mod containers;
mod dockers_record;
pub mod images;
mod log_formats;
pub mod logs;
pub mod plugins;
pub mod relocation;
pub mod reserve;
mod volumes;

use anyhow::{Context as _, Result};
use engine::dockers_view;
use engine::offline::{self, Store};

pub use self::containers::hold;
use crate::convert::networks;
use crate::folders;
use crate::inventory::{Kind, Side};
use crate::journal::{Journal, Move};
use crate::roots::Roots;

pub async fn to_pontoon(roots: &Roots, current: &Move) -> Result<()> {
    let moving = current.moving();
    relocation::guard_against_purge(roots)?;
    containers::to_pontoon(roots, current).await?;
    if current.origin == Side::Docker {
        networks::import(roots, &moving)?;
    }
    volumes::to_pontoon(roots, &moving)?;
    plugins::hand_over(roots, Side::Pontoon, |id| moving.plugin(id).is_some())?;
    roots.node().apply()?;
    folders::sync(&roots.pontoon)
}

pub async fn to_docker(roots: &Roots, journal: &Journal, current: &Move) -> Result<()> {
    let mut staying = journal.own_objects();
    if current.origin == Side::Pontoon {
        staying.extend(current.left.iter().cloned());
    }
    dockers_view::close(&roots.docker, &roots.pontoon)
        .context("cannot unmount Pontoon's directories in Docker's root")?;
    volumes::to_docker(roots, &staying)?;
    plugins::hand_over(roots, Side::Docker, |id| {
        !staying.contains(&Kind::Plugin.key(id))
    })?;
    containers::to_docker(roots, journal, current, &staying).await?;
    roots.node().undo()?;
    for folder in [roots.containers_aside(), roots.aside()] {
        // A folder that still has contents stays.
        let _ = std::fs::remove_dir(folder);
    }
    folders::sync(&roots.docker)
}

/// Removes Pontoon's copies of Docker's objects, so that a later move brings none back to life.
pub async fn tidy(roots: &Roots, journal: &Journal, current: &Move) -> Result<()> {
    relocation::allow_purge(roots)?;
    if !crate::folders::exists(&offline::database(&roots.pontoon)) {
        return Ok(());
    }
    containers::forget_returned(roots).await?;
    let Some(own) = &journal.own else {
        return Ok(());
    };
    let dockers = if current.origin == Side::Docker {
        &current.source
    } else {
        &current.target
    };
    let pontoons = crate::stored::pontoons(roots).await?;
    let mut images = Vec::new();
    for image in &pontoons.images {
        if dockers.has_image(image) && !own.contains(&Kind::Image.key(&image.id)) {
            images.push(image.id.clone());
        }
    }
    let mut networks = Vec::new();
    for network in &pontoons.networks {
        if dockers.network(&network.id).is_some() && !pontoons.uses(network) {
            networks.push(network.id.as_str());
        }
    }
    cnm::import::replace(&roots.networks(), &networks, &[])?;
    Ok(Store::with(&roots.pontoon, async |store| {
        store.remove_unused_images(&images).await
    })
    .await?)
}
