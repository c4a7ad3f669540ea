//! The changes that install or remove Pontoon, and how each is taken back.

use std::fmt::{self, Display};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use disk::Survives;
use subprocess::systemctl::{self, property};

use super::files::{File, OWN_PROGRAM};
use super::{packages, runc};
use crate::run::{call, run};

pub const SERVICE: &str = "pontoon.service";
const SOCKET: &str = "pontoon.socket";
const DATA_ROOT: &str = "/var/lib/pontoon";
const EXEC_ROOT: &str = "/run/pontoon";
const END_CONTAINERS: &str = include_str!("../../../../packaging/host/end-containers.sh");
const DOCKERS_PLACE: &str = include_str!("../../../../packaging/host/dockers-place.sh");
pub const DOCKERS_SOCKET: &str = "/etc/systemd/system/pontoon.socket.d/docker.conf";

pub enum Step {
    AddPackages(Vec<&'static str>),
    /// A package without which the daemon still works.
    TryPackage(&'static str),
    /// Unless it is required, a failure is only a warning. The upgrade is not taken back.
    CorrectRunc {
        is_required: bool,
    },
    RemovePackages(Vec<String>),
    /// Its data and settings stay.
    RemoveOwnPackage,
    PurgeFormerPackage,
    TakeDockersPlace,
    LeaveDockersPlace,
    AddUser(String),
    RemoveUser(String),
    AddGroup,
    RemoveGroup,
    Write(Vec<File>),
    /// Files, and folders if they are empty.
    Remove(Vec<PathBuf>),
    Start,
    Restart,
    Stop,
    EndContainers,
    RemoveData,
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::AddPackages(names) => write!(f, "install the packages {}", names.join(", ")),
            Self::RemovePackages(names) => write!(f, "remove the packages {}", names.join(", ")),
            Self::TryPackage(name) => write!(f, "install the package {name}"),
            Self::RemoveOwnPackage => write!(f, "remove Pontoon's packages"),
            Self::CorrectRunc { .. } => write!(f, "upgrade runc if it has known escapes"),
            Self::PurgeFormerPackage => write!(
                f,
                "purge the removed package pontoon, but keep its data and settings"
            ),
            Self::TakeDockersPlace => write!(
                f,
                "take Docker's socket and the name docker.service, and get a docker command if there is none"
            ),
            Self::LeaveDockersPlace => {
                write!(f, "give up Docker's socket and the name docker.service")
            }
            Self::AddUser(user) => write!(
                f,
                "add {user} to the group docker, which gives root's rights from the next login on"
            ),
            Self::RemoveUser(user) => write!(f, "remove {user} from the group docker"),
            Self::AddGroup => write!(f, "add the group docker"),
            Self::RemoveGroup => write!(f, "remove the group docker"),
            Self::Write(_) => write!(f, "write Pontoon's files"),
            Self::Remove(_) => write!(f, "remove Pontoon's files"),
            Self::Start => write!(f, "enable and start {SERVICE}"),
            Self::Restart => write!(f, "restart the daemon"),
            Self::Stop => write!(f, "disable and stop {SERVICE}"),
            Self::EndContainers => write!(f, "end Pontoon's containers and networks"),
            Self::RemoveData => write!(f, "remove {DATA_ROOT}"),
        }
    }
}

impl Step {
    pub fn paths(&self) -> Vec<&PathBuf> {
        match self {
            Self::Write(files) => files.iter().map(|file| &file.path).collect(),
            Self::Remove(paths) => paths.iter().collect(),
            _ => Vec::new(),
        }
    }

    /// Makes the change. `undo` gets the steps that remove what it has added, also if it fails.
    fn apply(&self, undo: &mut Vec<Step>) -> Result<()> {
        match self {
            Self::AddPackages(names) => {
                let mut new = Vec::new();
                let result = packages::install(names, &mut new);
                if !new.is_empty() {
                    undo.push(Self::RemovePackages(new));
                }
                result
            }
            Self::TryPackage(name) => Self::AddPackages(vec![name]).apply(undo),
            Self::RemoveOwnPackage => packages::remove_own(false),
            Self::CorrectRunc { .. } => runc::correct(),
            Self::PurgeFormerPackage => packages::purge_former(),
            Self::TakeDockersPlace => {
                if is_absent(DOCKERS_SOCKET) {
                    undo.push(Self::LeaveDockersPlace);
                }
                dockers_place("take_dockers_place")
            }
            Self::LeaveDockersPlace => dockers_place("leave_dockers_place"),
            Self::AddUser(user) => {
                run("gpasswd", &["--add", user, "docker"])?;
                undo.push(Self::RemoveUser(user.clone()));
                Ok(())
            }
            Self::RemoveUser(user) => run("gpasswd", &["--delete", user, "docker"]).map(drop),
            Self::RemovePackages(names) => packages::remove(names),
            Self::AddGroup => {
                run("groupadd", &["--system", "docker"])?;
                undo.push(Self::RemoveGroup);
                Ok(())
            }
            Self::RemoveGroup => run("groupdel", &["docker"]).map(drop),
            Self::Write(files) => {
                let paths = files.iter().flat_map(|file| file.path.ancestors());
                let new = paths.filter(|path| is_absent(path));
                undo.push(Self::Remove(new.map(Path::to_owned).collect()));
                let mut former = Vec::new();
                for file in files {
                    former.extend(file.present()?);
                }
                if !former.is_empty() {
                    undo.push(Self::Write(former));
                }
                files.iter().try_for_each(File::write)?;
                Ok(systemctl::run(&["daemon-reload"])?)
            }
            Self::Remove(paths) => {
                for path in paths {
                    if path.is_dir() {
                        let _ = std::fs::remove_dir(path);
                    } else if path.exists() {
                        disk::remove_file(path, Survives::Crash)
                            .with_context(|| path.display().to_string())?;
                    }
                }
                Ok(systemctl::run(&["daemon-reload"])?)
            }
            Self::Start => {
                // Otherwise a daemon has run here since the boot, and its containers may still run.
                let roots = run(OWN_PROGRAM, &["install", "--roots"])?;
                if roots.lines().nth(1).is_some_and(is_absent) {
                    if is_absent(DATA_ROOT) {
                        undo.push(Self::RemoveData);
                    }
                    undo.push(Self::EndContainers);
                }
                undo.push(Self::Stop);
                start([SOCKET, SERVICE], &["enable", "--now", SOCKET, SERVICE])
            }
            Self::Restart => start([SOCKET, SERVICE], &["restart", SERVICE]),
            Self::Stop => stop(),
            Self::EndContainers => run("sh", &["-c", END_CONTAINERS]).map(drop),
            Self::RemoveData => {
                // The daemon has created them for plugins. They stay unless they are empty.
                if is_absent("/run/docker.pid") {
                    let _ = std::fs::remove_dir("/run/docker/plugins");
                    let _ = std::fs::remove_dir("/run/docker");
                }
                remove_folders(&[DATA_ROOT, EXEC_ROOT])
            }
        }
    }
}

/// Calls a function of `dockers-place.sh`, and passes its warnings on.
fn dockers_place(function: &str) -> Result<()> {
    let output = call("sh", &["-ec", &format!("{DOCKERS_PLACE}{function}")]).blocking_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    let _ = std::io::stderr().write_all(&output.stderr);
    Ok(())
}

/// Goes on after an error, such as a file system that is mounted in a folder.
pub fn remove_folders(folders: &[&str]) -> Result<()> {
    let mut result = Ok(());
    for folder in folders {
        let removed = disk::remove_dir_all(Path::new(folder));
        result = result.and(removed.with_context(|| format!("cannot remove all of {folder}")));
    }
    result
}

/// Whether there is certainly no such file. An undo removes only these.
fn is_absent(path: impl AsRef<Path>) -> bool {
    disk::exists(path.as_ref()).is_ok_and(|exists| !exists)
}

/// Runs a command of `systemctl` that starts the service, and adds the service's log to its error.
pub fn start([socket, service]: [&str; 2], arguments: &[&str]) -> Result<()> {
    // Earlier starts must not count against the units' limits.
    let _ = systemctl::run(&["reset-failed", socket, service]);
    systemctl::run(arguments).map_err(|error| {
        let log = run("journalctl", &["-q", "-n", "8", "-o", "cat", "-u", service]);
        anyhow::anyhow!("{error}\n{}", log.unwrap_or_default())
    })
}

pub fn is_running() -> bool {
    !["", "0"].contains(&property(SERVICE, "MainPID").as_str())
}

pub(crate) fn check_restart() -> Result<()> {
    ensure!(
        property(SERVICE, "KillMode") == "process",
        "a restart would end the containers: give {SERVICE} KillMode=process first"
    );
    let check = call(OWN_PROGRAM, &["install", "--check"]).blocking_output()?;
    let reason = String::from_utf8_lossy_owned(check.stderr);
    ensure!(check.status.success(), "{}", reason.trim());
    Ok(())
}

fn stop() -> Result<()> {
    let is_listening = property(SOCKET, "ActiveState") == "active";
    let sockets = property(SOCKET, "Listen");
    systemctl::run(&["disable", "--now", SOCKET, SERVICE])?;

    let _ = systemctl::run(&["reset-failed", SOCKET, SERVICE]);
    for socket in ["/run/pontoon.sock", "/run/docker.sock"] {
        if is_listening && sockets.contains(socket) {
            disk::remove_file(Path::new(socket), Survives::Crash)?;
        }
    }
    Ok(())
}

/// Applies steps, and remembers how to remove what they have added.
pub struct Journal {
    undo: Vec<Step>,
    report: fn(String),
}

impl Journal {
    pub fn new(report: fn(String)) -> Self {
        // Everybody may run the program and read its manual, whatever the umask of sudo is.
        rustix::process::umask(0o022.into());
        Self {
            undo: Vec::new(),
            report,
        }
    }

    pub fn apply(&mut self, steps: &[Step]) -> Result<()> {
        for step in steps {
            (self.report)(step.to_string());
            match (
                step,
                step.apply(&mut self.undo)
                    .with_context(|| format!("cannot {step}")),
            ) {
                (
                    Step::TryPackage(_)
                    | Step::CorrectRunc { is_required: false }
                    | Step::AddUser(_),
                    Err(error),
                ) => (self.report)(format!("warning: {error:#}")),
                (_, result) => result?,
            }
        }
        Ok(())
    }

    /// Goes on after an error, unless the daemon may still use what the next steps remove.
    pub fn undo(&mut self) -> Result<()> {
        let mut errors = Vec::new();
        for step in std::mem::take(&mut self.undo).iter().rev() {
            (self.report)(format!("undo: {step}"));
            if let Err(error) = step.apply(&mut Vec::new()) {
                errors.push(format!("cannot {step}: {error:#}"));
                if matches!(step, Step::Stop | Step::EndContainers) {
                    break;
                }
            }
        }
        ensure!(errors.is_empty(), errors.join("\n"));
        Ok(())
    }
}
