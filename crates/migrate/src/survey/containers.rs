//! Checks that containers can move with all their files and settings, and can start again.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use engine::offline::check_container;

use super::findings::Survey;
use crate::convert::record;
use crate::data::logs;
use crate::docker;
use crate::folders::{exists, is_empty, is_same_mount};
use crate::inventory::{Container, Kind};
use crate::plan::Object;
use crate::request::Slow;

pub fn check(survey: &mut Survey<'_>) -> Result<()> {
    check_each(survey, check_one);
    let containers = survey.roots.docker.join("containers");
    for (id, dir) in docker::container_folders(&containers)? {
        if !is_same_mount(&dir, &containers) {
            survey.plan.first.push(format!(
                "{} is on another file system than its parent: move it back",
                dir.display()
            ));
        }
        let found = docker::Container::read(&dir).unwrap_or_default();
        if survey.current.source.container(&id).is_none() && !found.is_task() {
            let name = format!("{} {}", engine_types::id::short(&id), found.name);
            let how =
                "Docker does not show it, because it is damaged or belongs to another image store";
            survey
                .plan
                .leaves
                .push(Object::new(Kind::Container, name.trim(), how));
        }
    }
    Ok(())
}

pub fn check_return(survey: &mut Survey<'_>) {
    check_each(survey, check_one_return);
}

fn check_each(survey: &mut Survey<'_>, check: fn(&mut Survey<'_>, &Container) -> Result<()>) {
    let containers = survey.moving.containers.clone();
    let mut slow = Slow::default();
    for (number, container) in (1..).zip(&containers) {
        slow.progress(format_args!(
            "examining container {number}/{}",
            containers.len()
        ));
        let result = check(survey, container).and_then(|()| check_bind_sources(container));
        survey.note(Kind::Container, &container.id, result);
    }
}

fn check_one(survey: &mut Survey<'_>, container: &Container) -> Result<()> {
    let roots = survey.roots;
    let dockers = roots.dockers_container(&container.id);
    let dockers = dockers
        .map_err(|error| anyhow!("has a record that cannot be read ({error}): create it again"))?;
    let checked = check_settings(survey, &dockers);
    checked.map_err(|error| {
        anyhow!("has a setting that cannot move ({error}): create it again without that")
    })?;
    let image = survey.stores.images.get(&container.image);
    let image = image.context("has lost its image: create it again")?;
    let manifest = dockers
        .image_manifest
        .as_ref()
        .map(|manifest| &manifest.digest);
    if image.has_other_platforms && manifest != Some(&image.manifest) {
        bail!("uses a platform of its image that does not move: create it again after the move");
    }
    if !is_empty(&dockers.dir.join("checkpoints")) {
        bail!("has checkpoints, which Pontoon cannot restore: remove them");
    }
    let layer = survey.stores.writable_layer(&container.id);
    let layer = layer.context("has lost its writable layer: create it again")?;
    if layer.is_symlink() {
        bail!(
            "has a link as its writable layer ({}): put the directory in its place",
            layer.display()
        );
    }
    let found = survey.examine(&layer)?;
    let to = roots.container(&container.id);
    if !is_same_mount(&layer, &to) {
        survey.space.add_copy(&to, &found);
    }
    survey.space.add(
        &to,
        logs::space_at_pontoon(&dockers)?,
        dockers.logs()?.len() as u64,
    );
    let driver = &dockers.host_config.log_config.r#type;
    if dockers.current_log().is_none() && driver != "none" {
        survey.plan.then.push(format!(
            "docker logs {} begins empty: the earlier lines are with {driver}",
            container.name
        ));
    }
    Ok(())
}

fn check_settings(survey: &Survey<'_>, dockers: &docker::Container) -> Result<()> {
    let unknown = dockers.unknown_settings()?;
    if !unknown.is_empty() {
        bail!("Pontoon does not know {}", unknown.join(", "));
    }
    let daemon = survey
        .request
        .daemon
        .as_ref()
        .and_then(|daemon| daemon.as_ref().ok());
    Ok(check_container(&record::convert(dockers)?, daemon)?)
}

fn check_bind_sources(container: &Container) -> Result<()> {
    for mount in container.mounts.values() {
        if container.is_up() && !mount.is_volume && !exists(Path::new(&mount.source)) {
            bail!(
                "could not start again, because {} is gone from the host: restore it, or stop the container",
                mount.source
            );
        }
    }
    Ok(())
}

fn check_one_return(survey: &mut Survey<'_>, container: &Container) -> Result<()> {
    let roots = survey.roots;
    let id = &container.id;
    let upper = roots.upper(id);
    // The planner blocks the containers that Docker does not know.
    if survey.current.target.container(id).is_none() || !exists(&upper) {
        return Ok(());
    }
    let layer = survey.stores.writable_layer(id);
    let Some(layer) = layer.filter(|layer| layer.parent().is_some_and(exists) && is_empty(layer))
    else {
        bail!(
            "has lost its place in Docker's image store: mount that disk, or name it with --from-containerd-root"
        );
    };
    if !is_same_mount(&upper, &layer) {
        let found = survey.examine(&upper)?;
        survey.space.add_copy(&layer, &found);
    }
    let dockers = roots
        .dockers_container(id)
        .context("has lost its record under Docker")?;
    let log = logs::space_at_docker(&roots.log(id, &dockers), &dockers)
        .context("has a log that cannot be read")?;
    survey.space.add(&dockers.dir, log, 2);
    Ok(())
}
