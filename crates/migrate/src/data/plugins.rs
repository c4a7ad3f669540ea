//! Moves managed plugins. Both engines keep one in `plugins/<id>`, with the same files. Only the blobs differ: Docker has
//! those of all plugins in one folder, and keeps them.
//!
//! The folder moves as a whole, because plugins keep their state, and some their volumes' data, in `rootfs` or in
//! `propagated-mount`. Remote data is mounted there too, so nothing is copied before all of that is unmounted.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use engine::offline::{PluginFolder, remove_dir};
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::process::{Pid, Signal, kill_process};

use crate::docker::{self, Plugin};
use crate::folders::{create_dir, exists, finish_transfers, link, rename, transfer};
use crate::inventory::Side;
use crate::request::progress;
use crate::roots::Roots;

/// The time that a plugin gets to end after a signal, as with `docker plugin disable`.
const GRACE: Duration = Duration::from_secs(10);

/// Gives an engine those plugins of the other one that `moves` selects by their ids.
pub fn hand_over(roots: &Roots, to: Side, moves: impl Fn(&str) -> bool) -> Result<()> {
    let source = roots.plugins(to.other());
    let target = roots.plugins(to);
    let moving = |dir: &Path| {
        let mut plugins = docker::plugins(dir)?;
        plugins.retain(|plugin| moves(&plugin.id));
        anyhow::Ok(plugins)
    };
    finish_transfers(&source, &target)?;
    for plugin in moving(&source)? {
        progress(format_args!("plugin {}", plugin.name));
        if let Some(point) = mounts_in(&plugin.dir)?.first() {
            bail!(
                "cannot move plugin {}: unmount {}",
                plugin.name,
                point.display()
            );
        }
        transfer(&plugin.dir, &target.join(&plugin.id))?;
    }
    for plugin in moving(&target)? {
        let folder = PluginFolder(plugin.dir);
        for hash in &plugin.blobs {
            let dockers = roots.dockers_plugin_blob(hash);
            match to {
                Side::Pontoon => link_blob(&dockers, &folder.blob(hash))?,
                Side::Docker => link_blob(&folder.blob(hash), &dockers)?,
            }
        }
        if to == Side::Docker {
            remove_dir(&folder.blobs());
        }
    }
    Ok(())
}

/// Only `docker plugin push` needs the blobs, so a plugin that has lost one moves without it.
fn link_blob(from: &Path, to: &Path) -> Result<()> {
    if !exists(from) || exists(to) {
        return Ok(());
    }
    create_dir(to.parent().unwrap_or(to), 0o700)?;
    let partial = to.with_extension("partial");
    // An interrupted move may have left it.
    let _ = std::fs::remove_file(&partial);
    link(from, &partial)?;
    rename(&partial, to)
}

/// Ends the plugins of a stopped engine, and removes their mounts. They stay enabled, so the next engine starts them.
/// Pontoon's plugins outlive its daemon, and so do Docker's with `live-restore`.
pub async fn stop(dir: &Path) -> Result<()> {
    for plugin in docker::plugins(dir)? {
        end_processes(&plugin).await?;
        if foreign_part(&plugin.dir)?.is_none() {
            PluginFolder(plugin.dir).unmount()?;
        }
    }
    Ok(())
}

async fn end_processes(plugin: &Plugin) -> Result<()> {
    for signal in [Signal::TERM, Signal::KILL] {
        let all = processes(&plugin.id)?;
        if all.is_empty() {
            return Ok(());
        }
        progress(format_args!("stopping plugin {}", plugin.name));
        for (pid, parent) in &all {
            // The first process has to end its helpers in its own order.
            if signal == Signal::KILL || !all.iter().any(|(other, _)| other.as_raw_pid() == *parent)
            {
                // It may have ended just now.
                let _ = kill_process(*pid, signal);
            }
        }
        let begin = Instant::now();
        while !processes(&plugin.id)?.is_empty() && begin.elapsed() < GRACE {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    if let Some((pid, _)) = processes(&plugin.id)?.first() {
        bail!(
            "process {} of plugin {} does not end: it may wait for a file server",
            pid.as_raw_pid(),
            plugin.name
        );
    }
    Ok(())
}

/// The living processes in the plugin's cgroup, each with its parent.
fn processes(id: &str) -> Result<Vec<(Pid, i32)>> {
    let examine = |(name, dir): (String, PathBuf)| {
        let pid: u32 = name.parse().ok()?;
        if !docker::is_running(pid.into(), id) {
            return None;
        }
        let stat = std::fs::read_to_string(dir.join("stat")).ok()?;
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        fields.next().filter(|state| *state != "Z")?;
        let parent = fields.next()?.parse().ok()?;
        Some((Pid::from_raw(pid.try_into().ok()?)?, parent))
    };
    let all = docker::entries(Path::new("/proc"))?;
    Ok(all.into_iter().filter_map(examine).collect())
}

/// The mount points in a plugin's folder.
fn mounts_in(dir: &Path) -> Result<Vec<PathBuf>> {
    let dir = disk::resolve(dir);
    let mut points = disk::mount_points().context("cannot list the mounts")?;
    points.retain(|point| point.starts_with(&dir));
    Ok(points)
}

/// Finds a part of a plugin's folder that an administrator has made a link, or has put on another disk.
pub fn foreign_part(dir: &Path) -> Result<Option<PathBuf>> {
    let device = |path: &Path| {
        let flags = AtFlags::STATX_DONT_SYNC;
        let found = rustix::fs::statx(CWD, path, flags, StatxFlags::empty()).ok()?;
        Some((found.stx_dev_major, found.stx_dev_minor))
    };
    let points = mounts_in(dir)?;
    let real = disk::resolve(dir);
    if dir.is_symlink() || points.contains(&real) {
        return Ok(Some(dir.to_owned()));
    }
    let is_foreign = |part: &PathBuf| {
        // The engine binds the folder onto itself. The plugin's own mount would be a second one.
        match points.iter().filter(|point| *point == part).count() {
            0 => part.is_symlink(),
            1 => device(part) != device(dir),
            _ => false,
        }
    };
    let parts = ["rootfs", "propagated-mount"].map(|name| real.join(name));
    Ok(parts.into_iter().find(is_foreign))
}
