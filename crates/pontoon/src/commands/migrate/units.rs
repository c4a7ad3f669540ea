//! Stops and starts both engines with systemd, and puts one in the other's place.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::future::join_all;

use crate::commands::client::ask;

const LOCAL: &str = "/etc/systemd/system";
const DROP_IN: &str = "/etc/systemd/system/pontoon.socket.d/docker.conf";
/// For a container to start or stop.
const PATIENCE: Duration = Duration::from_secs(600);

fn systemctl(arguments: &[&str]) -> Result<String> {
    let output = Command::new("systemctl")
        .args(arguments)
        .output()
        .context("cannot run systemctl")?;
    if !output.status.success() {
        bail!(
            "systemctl {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn property(unit: &str, name: &str) -> String {
    systemctl(&["show", "--value", "--property", name, unit]).unwrap_or_default()
}

pub fn are_installed() -> bool {
    engine::has_systemd() && property("pontoon.socket", "LoadState") == "loaded"
}

/// Whether `docker.service` is Docker's own, and not another name of ours.
fn has_docker() -> bool {
    property("docker.service", "Id") == "docker.service"
        && property("docker.service", "LoadState") == "loaded"
}

/// Whether Docker's unit is installed, even if our name hides it.
pub fn can_start_docker() -> bool {
    ["/lib", "/usr/lib"].iter().any(|lib| {
        let unit = Path::new(lib).join("systemd/system/docker.service");
        unit.exists() && !unit.is_symlink()
    })
}

/// An administrator's files that would run dockerd as our unit, once that has Docker's name.
pub fn overrides() -> Vec<PathBuf> {
    let drop_ins = std::fs::read_dir(format!("{LOCAL}/docker.service.d"));
    let drop_ins = drop_ins
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let starts = |path: &PathBuf| {
        let text = disk::read_text(path).unwrap_or_default();
        path.extension().is_some_and(|e| e == "conf")
            && text
                .lines()
                .any(|line| line.trim().starts_with("ExecStart="))
    };
    let units = ["service", "socket"].map(|kind| PathBuf::from(format!("{LOCAL}/docker.{kind}")));
    let units = units
        .into_iter()
        .filter(|unit| unit.exists() && !unit.is_symlink());
    drop_ins.filter(starts).chain(units).collect()
}

pub fn stop_engines() -> Result<()> {
    if has_docker() {
        systemctl(&["disable", "--now", "docker.socket", "docker.service"])?;
    }
    stop_pontoon()
}

pub fn stop_pontoon() -> Result<()> {
    systemctl(&["stop", "pontoon.socket", "pontoon.service"]).map(drop)
}

/// Gives our units Docker's names and socket, as the package `pontoon-docker` does.
pub fn start_pontoon() -> Result<()> {
    if property("docker.service", "Id") != "pontoon.service" {
        disk::create_dirs(
            Path::new(DROP_IN).parent().unwrap_or(Path::new(LOCAL)),
            0o755,
        )?;
        let text = include_bytes!("../../../../../packaging/debian/docker.conf");
        disk::replace_file(Path::new(DROP_IN), text, 0o644, disk::Survives::PowerCut)?;
        for kind in ["socket", "service"] {
            let alias = PathBuf::from(format!("{LOCAL}/docker.{kind}"));
            disk::remove_file(&alias, disk::Survives::PowerCut)?;
            symlink(property(&format!("pontoon.{kind}"), "FragmentPath"), alias)?;
        }
    }
    // A dockerd that was killed leaves it, and our unit takes it for a running one.
    disk::remove_file(Path::new("/run/docker.pid"), disk::Survives::Crash)?;
    systemctl(&["daemon-reload"])?;
    systemctl(&["enable", "--now", "pontoon.socket", "pontoon.service"]).map(drop)
}

pub fn start_docker() -> Result<()> {
    disk::remove_file(Path::new(DROP_IN), disk::Survives::PowerCut)?;
    // This removes the other names, too.
    systemctl(&["disable", "pontoon.socket", "pontoon.service"])?;
    if can_start_docker() {
        systemctl(&["enable", "--now", "docker.socket", "docker.service"])?;
    }
    Ok(())
}

/// Starts or stops containers, all at once. Returns those for which it failed, with the reasons.
pub async fn each_container(
    socket: &str,
    verb: &str,
    ids: Vec<String>,
) -> Vec<(String, anyhow::Error)> {
    let request = async |id: String| {
        let path = format!("/containers/{id}/{verb}");
        let answer = ask(&format!("unix://{socket}"), "POST", &path, PATIENCE).await;
        Some((id, answer.err()?))
    };
    join_all(ids.into_iter().map(request))
        .await
        .into_iter()
        .flatten()
        .collect()
}
