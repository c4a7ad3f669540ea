//! Stops and starts both engines with systemd, and puts one in the other's place.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use subprocess::Call;
use subprocess::systemctl::{self, property};

use crate::inventory::Side;

const LOCAL: &str = "/etc/systemd/system";
const DOCKERS_PLACE: &str = include_str!("../../../packaging/host/dockers-place.sh");
const SCRIPT_DEADLINE: Duration = Duration::from_secs(15 * 60);

/// Calls a function of `dockers-place.sh`.
fn script(function: &'static str) -> Result<()> {
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("{DOCKERS_PLACE}{function}")]);
    // The end of the user's terminal must not end the call.
    command.process_group(0);
    let output = Call::new(command, SCRIPT_DEADLINE)
        .blocking_output()
        .context(function)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{function}: {}: {}",
        output.status,
        errors.trim()
    );
    // These are its warnings. The user's terminal may be gone.
    let _ = std::io::stderr().write_all(&output.stderr);
    Ok(())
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
    has_docker()
        || ["/lib", "/usr/lib", "/usr/local/lib"].iter().any(|lib| {
            let unit = Path::new(lib).join("systemd/system/docker.service");
            unit.exists() && !unit.is_symlink()
        })
}

/// Whether systemd says that it runs no dockerd.
pub fn is_docker_inactive() -> bool {
    !has_docker() || property("docker.service", "MainPID") == "0"
}

/// The active services that systemd stops together with an engine, and does not start again.
pub fn dependents(side: Side) -> Vec<String> {
    let engine = side.to_string().to_lowercase();
    let service = format!("{engine}.service");
    let mut units = std::collections::BTreeSet::new();
    for unit in [&service, &format!("{engine}.socket")] {
        let names = property(unit, "RequiredBy,BoundBy,ConsistsOf");
        units.extend(names.split_whitespace().map(str::to_owned));
    }
    units.retain(|unit| {
        unit.ends_with(".service") && *unit != service && property(unit, "ActiveState") == "active"
    });
    units.into_iter().collect()
}

pub fn drop_ins() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(format!("{LOCAL}/docker.service.d"));
    let paths = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|e| e == "conf"))
        .collect()
}

/// An administrator's files that would run dockerd as our unit, once that has Docker's name.
pub fn overrides() -> Vec<PathBuf> {
    let starts = |path: &PathBuf| {
        let text = disk::read_text(path).unwrap_or_default();
        text.lines()
            .any(|line| line.trim().starts_with("ExecStart="))
    };
    let units = ["service", "socket"].map(|kind| PathBuf::from(format!("{LOCAL}/docker.{kind}")));
    let units = units
        .into_iter()
        .filter(|unit| unit.exists() && !unit.is_symlink());
    drop_ins().into_iter().filter(starts).chain(units).collect()
}

pub fn stop_engines() -> Result<()> {
    if has_docker() {
        systemctl::run(&["disable", "--now", "docker.socket", "docker.service"])?;
        // After a power cut, a unit that needs Docker would start it on half of its data.
        systemctl::run(&["mask", "docker.socket", "docker.service"])?;
    }
    stop_pontoon()
}

pub fn stop_pontoon() -> Result<()> {
    Ok(systemctl::run(&[
        "stop",
        "pontoon.socket",
        "pontoon.service",
    ])?)
}

/// Starts an engine, and makes it the one that starts at boot.
pub fn start(side: Side) -> Result<()> {
    match side {
        Side::Docker => remove_aliases()?,
        Side::Pontoon => add_aliases()?,
    }
    let engine = side.to_string().to_lowercase();
    let socket = format!("{engine}.socket");
    let service = format!("{engine}.service");
    // Earlier starts must not count against the units' limits. A unit that is not loaded has none.
    let _ = systemctl::run(&["reset-failed", &socket, &service]);
    let started = systemctl::run(&["enable", "--now", &socket, &service]);
    started.with_context(|| format!("{side} does not start (see journalctl -u {engine})"))
}

/// Gives our units Docker's names and socket, as the package `pontoon-docker` does.
fn add_aliases() -> Result<()> {
    // A dockerd that was killed leaves it, and our unit takes it for a running one.
    disk::remove_file(Path::new("/run/docker.pid"), disk::Survives::Crash)?;
    script("take_dockers_place")
}

/// Gives Docker's units their names back.
pub fn remove_aliases() -> Result<()> {
    script("leave_dockers_place")?;
    systemctl::run(&["unmask", "docker.socket", "docker.service"])?;
    Ok(systemctl::run(&[
        "disable",
        "pontoon.socket",
        "pontoon.service",
    ])?)
}
