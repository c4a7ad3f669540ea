//! Plans the installation on this host, and its removal.

pub(crate) mod admission;
pub mod beside_docker;
pub(crate) mod engine_in_mesh;
mod files;
pub(crate) mod packages;
pub mod runc;
mod settings;
mod steps;
mod versions;

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;

use anyhow::{Result, bail, ensure};
use subprocess::systemctl::property;

pub use self::engine_in_mesh::MeshSettings;
pub(crate) use self::files::OWN_PROGRAM;
pub use self::files::{Manual, stage};
use self::files::{PREFIX, PROGRAM};
pub use self::settings::{Edit, read_settings};
use self::steps::DOCKERS_SOCKET;
pub use self::steps::{Journal, Step, is_running};
pub(crate) use self::steps::{SERVICE, check_restart};
pub use self::versions::check_cluster;
pub(crate) use self::versions::{
    check_nodes, check_peer, installed_release, refuse_downgrade, runs_this_program,
};
use crate::run::{is_installed, run};

/// Whether Docker is installed, and `pontoon migrate` has not put Pontoon in its place.
pub fn has_docker() -> bool {
    let is_there = is_installed("dockerd")
        || Path::new("/snap/docker").exists()
        || Path::new("/run/docker.pid").exists();
    is_there && property("docker.service", "Id") != SERVICE
}

pub fn has_unit() -> bool {
    !property(SERVICE, "FragmentPath").is_empty()
}

/// Returns the unit's file, if the administrator has written one.
fn custom_unit() -> Option<String> {
    let path = property(SERVICE, "FragmentPath");
    let text = disk::read_text(&path).ok()?;
    let is_ours =
        path.contains("local/lib/systemd/") && text.starts_with("# An upgrade replaces this file.");
    (!is_ours).then_some(path)
}

fn check_host() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "run this as root");
    ensure!(
        Path::new("/run/systemd/system").exists(),
        "systemd does not run on this host: have its init system run pontoon daemon"
    );
    ensure!(
        !beside_docker::is_installed(),
        "this host runs Pontoon's networks beside Docker: pontoon mesh upgrade upgrades them, and pontoon mesh leave removes them"
    );
    // A daemon listens on this name, whatever its flags are.
    let daemon = UnixStream::connect_addr(&SocketAddr::from_abstract_name("pontoon")?);
    ensure!(
        daemon.is_err() || is_running(),
        "a daemon runs that is not {SERVICE}: stop and disable it, and put its flags into /etc/default/pontoon as PONTOON_OPTS"
    );
    if let Some(format) = packages::own_format() {
        bail!("Pontoon is installed as a .{format} package here: upgrade or remove that package");
    }
    Ok(())
}

/// Returns the steps that install this program, or replace an installed one. `own_runc` is the program that the release brings.
pub fn plan(manual: &Manual, own_runc: Option<&[u8]>) -> Result<Vec<Step>> {
    check_host()?;
    versions::check_installed()?;
    let is_new = !has_unit();
    ensure!(
        is_new || property(SERVICE, "ExecStart").contains(PROGRAM),
        "{SERVICE} does not run {PROGRAM}: see systemctl cat pontoon"
    );

    let mut steps = Vec::new();
    let has_own_runc = own_runc.is_some() || engine::own_runc().is_some();
    let mut missing = packages::missing(has_own_runc)?;
    if is_new {
        missing.extend(packages::missing_apparmor());
    }
    // An upgrade goes on, because its daemon then keeps the host's runc as a setting.
    let correct_runc = || Step::CorrectRunc {
        is_required: is_new && !runc::are_escapes_accepted(),
    };
    // This comes first, so that a refusal has nothing to take back.
    if !has_own_runc
        && !missing.contains(&"runc")
        && !runc::escapes().is_empty()
        && (is_new || !missing.is_empty() || runc::offer().is_some())
    {
        steps.push(correct_runc());
    }
    let lacks_runtime = missing.contains(&"runc") || missing.contains(&"crun");
    if !missing.is_empty() {
        steps.push(Step::AddPackages(missing));
    }
    if lacks_runtime {
        steps.push(correct_runc());
    }
    if packages::has_former() {
        steps.push(Step::PurgeFormerPackage);
    }
    if run("getent", &["group", "docker"]).is_err() {
        steps.push(Step::AddGroup);
    }
    if is_new {
        steps.extend(packages::missing_init().map(Step::TryPackage));
        steps.extend(plan_user());
    }
    let mut wanted = vec![files::program(PREFIX)?];
    let new_runc = own_runc.map(|bytes| files::runc(bytes.to_vec()));
    // The daemon chooses its runc when it starts.
    let gets_first_runc = new_runc.is_some() && engine::own_runc().is_none();
    wanted.extend(new_runc);
    wanted.extend(files::manual(PREFIX, manual));
    if is_new && !files::flags().path.exists() {
        wanted.push(files::flags());
    }
    let is_custom = custom_unit().is_some();
    if !is_custom {
        wanted.extend(files::units(PREFIX));
    }
    wanted.retain(|file| !file.is_in_place());
    if !wanted.is_empty() {
        steps.push(Step::Write(wanted));
    }

    let is_stopped = property(SERVICE, "ActiveState") == "inactive";
    // Podman may have a link there.
    let is_free = is_new && !Path::new("/run/docker.sock").is_symlink();
    let is_outdated = gets_first_runc || !runs_this_program(SERVICE);
    if !is_stopped && is_outdated {
        check_restart()?;
        steps.push(Step::Restart);
    }
    // Earlier releases took only the socket, and the command may have gone with Docker's package.
    let may_lack_part =
        is_outdated || property("docker.service", "Id") != SERVICE || !is_installed("docker");
    if !has_docker() && (is_free || (Path::new(DOCKERS_SOCKET).exists() && may_lack_part)) {
        if !is_stopped {
            check_restart()?;
        }
        steps.push(Step::TakeDockersPlace);
    }
    if is_stopped && !is_custom && !has_docker() {
        steps.push(Step::Start);
    }
    Ok(steps)
}

/// Lets the user who has called sudo use the API.
pub(crate) fn plan_user() -> Option<Step> {
    let user = std::env::var("SUDO_USER")
        .ok()
        .filter(|user| user != "root")?;
    let groups = run("id", &["-Gn", "--", &user]).ok()?;
    groups
        .split(' ')
        .all(|group| group != "docker")
        .then_some(Step::AddUser(user))
}

/// Returns the steps that remove the program. Data, changed settings and others' packages stay.
pub fn plan_removal(manual: &Manual) -> Result<Vec<Step>> {
    check_host()?;
    if let Some(unit) = custom_unit() {
        bail!("pontoon install has not written {unit}: stop and remove that unit first");
    }
    let mut all = files::manual(PREFIX, manual);
    all.extend(files::units(PREFIX));

    if files::flags().is_in_place() {
        all.push(files::flags());
    }
    let mut paths = Vec::new();
    for file in all {
        let drop_ins = file
            .path
            .parent()
            .filter(|dir| dir.extension() == Some("d".as_ref()));
        paths.push(file.path.clone());
        paths.extend(drop_ins.map(Path::to_owned));
    }
    let own_runc = files::runc(Vec::new()).path;
    paths.extend(own_runc.ancestors().take(2).map(Path::to_owned));
    paths.push(PROGRAM.into());
    paths.retain(|path| path.exists());

    let mut steps = Vec::new();
    if has_unit() {
        steps.extend([Step::Stop, Step::EndContainers, Step::LeaveDockersPlace]);
    }
    if paths.iter().any(|path| path.is_file()) {
        steps.push(Step::Remove(paths));
    }
    Ok(steps)
}
