//! Checks that managed plugins can move, in either direction.

use std::os::fd::AsRawFd as _;
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use engine::offline::{Layer, PluginRecord};
use rustix::fs::CWD;
use rustix::mount::{OpenTreeFlags, open_tree};

use super::findings::Survey;
use crate::data::plugins::foreign_part;
use crate::docker::{self, Plugin};
use crate::folders::{exists, is_same_mount};
use crate::inventory::{Kind, Side};

/// The capabilities of the plugins that Pontoon can use.
const SUPPORTED: [&str; 5] = [
    "volumedriver",
    "networkdriver",
    "ipamdriver",
    "logdriver",
    "authz",
];

pub fn check(survey: &mut Survey<'_>) -> Result<()> {
    let from = survey.request.to.other();
    let plugins = docker::plugins(&survey.roots.plugins(from))?;
    if plugins.iter().any(|plugin| plugin.is_enabled) {
        let step = format!("stops {from}'s plugins, and unmounts what they have mounted");
        survey.plan.steps.push(step);
    }
    for plugin in &plugins {
        if survey.moving.plugin(&plugin.id).is_some() {
            let result = check_one(survey, plugin);
            survey.note(Kind::Plugin, &plugin.id, result);
        }
    }
    Ok(())
}

fn check_one(survey: &mut Survey<'_>, plugin: &Plugin) -> Result<()> {
    let to = survey.request.to;
    if to == Side::Pontoon {
        check_use(plugin)?;
        let docker = disk::resolve(&survey.roots.docker);
        for source in &plugin.mounts {
            if source.is_absolute() && disk::resolve(source).starts_with(&docker) {
                survey.plan.then.push(format!(
                    "do not delete {}: plugin {} mounts it, and may keep its state there",
                    source.display(),
                    plugin.name
                ));
            }
        }
    }
    if exists(&plugin.dir.join("next")) {
        bail!("has an upgrade that was interrupted: restart Pontoon, which finishes it");
    }
    if let Some(part) = foreign_part(&plugin.dir)? {
        bail!(
            "has a link or another disk at {}: put the directory in its place",
            part.display()
        );
    }
    let source = survey.roots.plugins(to.other());
    let target = survey.roots.plugins(to);
    if !is_same_mount(&source, &target) {
        let found = examine_without_mounts(&plugin.dir)
            .map_err(|error| anyhow!("has files that cannot be read ({error}): repair them"))?;
        survey.space.add_copy(&target, &found);
        // On the way back, the blobs are a part of the folder.
        if to == Side::Pontoon {
            let blobs = plugin
                .blobs
                .iter()
                .map(|hash| survey.roots.dockers_plugin_blob(hash));
            let bytes = blobs
                .flat_map(|blob| blob.metadata())
                .map(|blob| blob.len())
                .sum();
            survey.space.add(&target, bytes, plugin.blobs.len() as u64);
        }
    }
    Ok(())
}

/// Fails if Pontoon cannot load the plugin, or cannot use it as Docker does.
fn check_use(plugin: &Plugin) -> Result<()> {
    let record = disk::json::load::<PluginRecord>(&plugin.dir.join("config.json"))
        .map_err(|error| anyhow!("has a record that cannot be read ({error}): install it again"))?;
    if record.is_none_or(|record| record.plugin.id != plugin.id) {
        bail!("has a record with another id: install it again");
    }
    if plugin.is_of_service {
        bail!(
            "belongs to a service of the swarm, which Pontoon cannot run: install it with docker plugin install instead"
        );
    }
    let is_supported = |name: &str| {
        let capability = name
            .strip_prefix("docker.")
            .and_then(|rest| rest.split('/').next());
        capability.is_some_and(|capability| SUPPORTED.contains(&capability))
    };
    if plugin.is_enabled
        && let Some(name) = plugin.types.iter().find(|name| !is_supported(name))
    {
        bail!("is of the type {name}, which Pontoon cannot use: disable it");
    }
    Ok(())
}

/// Measures a folder through a detached mount of it, which lacks the mounts below: those have remote data.
fn examine_without_mounts(dir: &Path) -> std::io::Result<Layer> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, dir, flags)?;
    Layer::examine(format!("/proc/self/fd/{}/.", tree.as_raw_fd()).as_ref())
}
