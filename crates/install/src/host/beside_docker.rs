//! Installs and removes the service that gives Docker the networks of a mesh. It changes no file or unit of Docker's.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use beside_docker::Departure;
use engine_types::system::Info;
use subprocess::systemctl::{self, property};

use super::files::{self, File, OWN_PROGRAM, PREFIX, PROGRAM};
use super::steps::{self, Journal, Step, start};
use super::versions::{check_installed, check_peer, installed_release, numbers, runs_this_program};
use crate::protocol::{ApiCall, Membership, get, release};
use crate::run::run;

pub const DATA_ROOT: &str = "/var/lib/pontoon-mesh";
pub const EXEC_ROOT: &str = "/run/pontoon-mesh";
const SETTINGS: &str = "/etc/pontoon-mesh";
const PASSWORD: &str = "/etc/pontoon-mesh/password";
const FLAGS: &str = "/etc/pontoon-mesh/flags";
const HOSTS: &str = "/etc/pontoon-mesh/hosts";
/// Without this file, the program was there before the service, and stays after it.
const BROUGHT_PROGRAM: &str = "/etc/pontoon-mesh/brought-program";
const SOCKET: &str = "pontoon-mesh.socket";
pub(crate) const SERVICE: &str = "pontoon-mesh.service";
/// These two answer Docker while the service is away.
const ABSENT_SOCKET: &str = "pontoon-mesh-absent.socket";
const ABSENT_SERVICE: &str = "pontoon-mesh-absent@.service";
const PLUGIN_SOCKET: &str = "/run/docker/plugins/pontoon-mesh.sock";
pub(super) const DOCKER_SOCKET: &str = "/run/docker.sock";
pub(super) const DOCKER: &str = "unix:///run/docker.sock";
pub(super) const API: &str = "unix:///run/pontoon.sock";
pub(super) const UNHEARD: &str =
    "the other hosts have not heard that this one has left: run pontoon mesh rm on one of them";
const OLDEST_DOCKER: u32 = 28;

fn unit_path(unit: &str) -> PathBuf {
    Path::new("/etc/systemd/system").join(unit)
}

fn units_for_absence() -> [File; 2] {
    [
        File::text(
            unit_path(ABSENT_SOCKET),
            include_str!("../../../../packaging/host/pontoon-mesh-absent.socket"),
        ),
        File::text(
            unit_path(ABSENT_SERVICE),
            include_str!("../../../../packaging/host/pontoon-mesh-absent@.service"),
        ),
    ]
}

pub fn is_installed() -> bool {
    Path::new(PASSWORD).exists()
}

/// Fails if the host cannot run the service. Returns its settings if it has it already.
pub(crate) async fn check() -> Result<Option<Membership>> {
    ensure!(
        Path::new("/run/systemd/system").exists(),
        "systemd does not run on this host: have its init system run pontoon mesh serve"
    );
    ensure!(
        property(steps::SERVICE, "FragmentPath").is_empty(),
        "Pontoon's engine is installed here beside Docker: remove it, or finish the migration"
    );
    check_installed()?;
    let advice = if is_installed() {
        "Docker does not answer. If pontoon-mesh does not start, first fix what journalctl -u pontoon-mesh names"
    } else {
        "this needs a Docker that runs as root, or --engine on a host without Docker"
    };
    let info: Info = get(DOCKER, "/info").await.context(advice)?;
    let version = &info.server_version;
    ensure!(release(version).is_none(), "Pontoon's engine runs here");
    ensure!(
        numbers(version) >= vec![OLDEST_DOCKER],
        "this host has Docker {version}, and needs {OLDEST_DOCKER} or later: older ones start a container before a driver can set up its names"
    );
    ensure!(
        !info.docker_root_dir.starts_with("/var/snap/"),
        "Docker's snap hides its containers' namespaces from drivers: install Docker from a package"
    );
    ensure!(
        info.swarm.local_node_state == "inactive",
        "this host is in a swarm, whose gossip needs the same port as a mesh's"
    );
    if !is_installed() {
        return Ok(None);
    }
    if let Some(installed) = installed_release() {
        check_peer(&installed)?;
    }
    let hosts = disk::found(disk::read_text(HOSTS))
        .context(HOSTS)?
        .unwrap_or_default();
    let hosts = hosts.lines().filter_map(|line| line.strip_prefix("HOSTS="));
    Ok(Some(Membership {
        password: std::fs::read_to_string(PASSWORD)
            .context(PASSWORD)?
            .trim()
            .into(),
        via: BTreeSet::from_iter(
            hosts
                .flat_map(|all| all.split([',', '"', ' ']))
                .filter(|host| !host.is_empty())
                .map(Into::into),
        ),
    }))
}

fn program_and_units() -> Result<Vec<File>> {
    let mut files = vec![
        File::text(
            unit_path(SOCKET),
            include_str!("../../../../packaging/host/pontoon-mesh.socket"),
        ),
        File::text(
            unit_path(SERVICE),
            include_str!("../../../../packaging/host/pontoon-mesh.service"),
        ),
        files::program(PREFIX)?,
    ];
    files.extend(units_for_absence());
    if !Path::new(PROGRAM).exists() {
        files.push(File::text(BROUGHT_PROGRAM, ""));
    }
    Ok(files)
}

/// Installs the service. A host on which it runs keeps its program and units, and gets only the settings and what is missing.
pub(crate) fn join(membership: &Membership, report: fn(String)) -> Result<()> {
    let hosts = Vec::from_iter(membership.via.iter().map(String::as_str)).join(",");
    let mut wanted = vec![
        File::secret(PASSWORD, &format!("{}\n", membership.password)),
        File::text(HOSTS, format!("HOSTS={hosts}\n")),
    ];
    let is_running = is_installed() && property(SERVICE, "ActiveState") == "active";
    let others = program_and_units()?.into_iter();
    wanted.extend(others.filter(|file| !is_running || !file.path.exists()));
    wanted.retain(|file| !file.is_in_place());
    if wanted.is_empty() && is_running {
        return Ok(());
    }
    write_and_restart(wanted, report)
}

/// Whether the service runs this very program, with its units.
pub(crate) fn is_current() -> Result<bool> {
    Ok(runs_this_program(SERVICE) && program_and_units()?.iter().all(File::is_in_place))
}

/// Replaces the program and the units.
pub(crate) fn upgrade(report: fn(String)) -> Result<()> {
    let mut wanted = program_and_units()?;
    wanted.retain(|file| !file.is_in_place());
    write_and_restart(wanted, report)
}

/// If a service that was installed does not start again, its former files come back.
fn write_and_restart(files: Vec<File>, report: fn(String)) -> Result<()> {
    let was_installed = is_installed();
    let restart = || start([SOCKET, SERVICE], &["restart", SERVICE]);
    let mut journal = Journal::new(report);
    let started = journal.apply(&[Step::Write(files)]).and_then(|()| {
        report(format!("enable and start {SERVICE}"));
        systemctl::run(&["enable", ABSENT_SOCKET, SOCKET, SERVICE])?;
        restart()
    });
    if let Err(error) = &started
        && was_installed
        && journal.undo().and_then(|()| restart()).is_ok()
    {
        bail!("{error:#}\nThe previous binary runs again");
    }
    started
}

/// Fails if the host cannot leave. It does not need the service.
pub(crate) async fn check_removal(force: bool) -> Result<()> {
    ensure!(
        is_installed(),
        "pontoon mesh add has installed nothing here"
    );
    if has_docker() {
        Departure::check(Path::new(DOCKER_SOCKET), force).await?;
    }
    Ok(())
}

/// This is false once Docker's package has been removed.
fn has_docker() -> bool {
    property("docker.service", "LoadState") == "loaded"
        || std::os::unix::net::UnixStream::connect(DOCKER_SOCKET).is_ok()
}

/// Starts the service if necessary. The time is enough for systemd to replace a frozen one.
async fn is_service_answering() -> bool {
    let limit = Duration::from_secs(25);
    run("timeout", &["30", "systemctl", "start", SERVICE]).is_ok()
        && api_client::ask(API, "GET", "/pontoon/mesh", limit)
            .await
            .is_ok()
}

/// Docker removes a network only if something answers for its driver.
async fn leave_without_service(force: bool, report: fn(String)) -> Result<Vec<String>> {
    let mut missing = Vec::from(units_for_absence());
    missing.retain(|file| !file.is_in_place());
    if !missing.is_empty() {
        Journal::new(report).apply(&[Step::Write(missing)])?;
    }
    stop()?;
    disk::remove_file(Path::new(PLUGIN_SOCKET), disk::Survives::Crash)?;
    systemctl::run(&["restart", ABSENT_SOCKET])?;
    let departure = Departure::check(Path::new(DOCKER_SOCKET), force).await?;
    let mut warnings = departure.apply(Path::new(DATA_ROOT)).await?;
    warnings.push(UNHEARD.into());
    Ok(warnings)
}

fn stop() -> Result<()> {
    if unit_path(SERVICE).exists() {
        // A stop would leave the side processes running.
        let _ = systemctl::run(&["kill", "--signal=KILL", SERVICE]);
        systemctl::run(&["stop", SOCKET, SERVICE])?;
    }
    Ok(())
}

/// Docker's networks go first: without their driver, dockerd would wait for it at each start.
pub(crate) async fn remove(force: bool, report: fn(String)) -> Result<()> {
    check_removal(force).await?;
    report("take the mesh's networks away from Docker, and leave the mesh".into());
    let warnings = if !has_docker() {
        let data = "Docker is not installed. If its data is still there, remove the mesh's networks from it: Docker would wait for their driver";
        vec![data.into(), UNHEARD.into()]
    } else if is_service_answering().await {
        let call = ApiCall::new("POST", &format!("/pontoon/leave?force={force}"));
        Vec::from_iter(call.send(API).await?.as_str().map(String::from))
    } else {
        report(format!("go on without {SERVICE}, which does not answer"));
        let left = leave_without_service(force, report).await;
        if left.is_err() {
            let _ = systemctl::run(&["start", "--no-block", SERVICE]);
        }
        left?
    };
    for warning in warnings {
        report(format!("warning: {warning}"));
    }
    report(format!("stop {SERVICE}, and remove its links and rules"));
    stop()?;
    for unit in [SOCKET, SERVICE, ABSENT_SOCKET] {
        if unit_path(unit).exists() {
            systemctl::run(&["disable", "--now", unit])?;
            let _ = systemctl::run(&["reset-failed", unit]);
        }
    }
    disk::remove_file(Path::new(PLUGIN_SOCKET), disk::Survives::Crash)?;
    run(OWN_PROGRAM, &["network", "clear", "--exec-root", EXEC_ROOT])?;
    run("umount", &["--lazy", &format!("{EXEC_ROOT}/netns")])?;
    let units = [SOCKET, SERVICE, ABSENT_SOCKET, ABSENT_SERVICE];
    let mut files = Vec::from(units.map(unit_path));
    files.extend(Path::new(BROUGHT_PROGRAM).exists().then(|| PROGRAM.into()));
    files.extend([PASSWORD, HOSTS, FLAGS, BROUGHT_PROGRAM, SETTINGS].map(PathBuf::from));
    Journal::new(report).apply(&[Step::Remove(files)])?;
    if Path::new(SETTINGS).exists() {
        report(format!(
            "warning: {SETTINGS} stays, because it has files of yours"
        ));
    }
    let removed = steps::remove_folders(&[DATA_ROOT, EXEC_ROOT]);
    removed.context("the host has left the mesh, but a directory stays: unmount what is mounted in it, and remove it")
}
