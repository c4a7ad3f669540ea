//! Takes a lab down, whatever state it is in, and checks that nothing is left.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;

use crate::paths::dir;
use crate::process::MARK;
use crate::run::{collect, enter, program};
use crate::state::{self, State};
use crate::{cgroup, logs, mounts, process};

const KILL: Duration = Duration::from_secs(10);
const ENDING: Duration = Duration::from_millis(500);

/// Removes the labs of processes that no longer run, and keeps their logs.
pub fn sweep() {
    for name in state::names() {
        if let Ok(state) = State::load(&name)
            && state.owner.is_some_and(|owner| !owner.is_alive())
        {
            logs::keep(&state);
            down(&name);
        }
    }
}

/// Describes what remains of a lab. Empty after a clean removal.
pub fn leftovers(lab: &str) -> Vec<String> {
    let of_lab = Scope::lab(lab);
    let processes = of_lab.processes().map(|p| format!("process {}", p.pid));
    let mounts = mounts::below(&dir(lab));
    let mounts = mounts
        .iter()
        .map(|m| format!("mount {}", m.point.display()));
    let cgroups = cgroup::existing(lab);
    let cgroups = cgroups.iter().map(|c| format!("cgroup {}", c.display()));
    let files = dir(lab)
        .exists()
        .then(|| format!("directory {}", dir(lab).display()));
    processes
        .chain(mounts)
        .chain(cgroups)
        .chain(files)
        .collect()
}

/// Continues after errors: [`leftovers`] describes what they left.
pub(crate) fn down(lab: &str) {
    cgroup::thaw(lab);
    let scope = Scope::lab(lab);
    if let Err(error) = scope.kill() {
        tracing::warn!(lab, %error, "lab is not quiet");
    }
    unmount_below(&dir(lab));
    cgroup::remove(lab);
    if let Err(error) = remove_tree(&dir(lab)) {
        tracing::warn!(lab, %error, "cannot remove the lab's directory");
    }
}

/// Removes a directory of any depth. `remove_dir_all` needs stack and a descriptor for each level,
/// and containers decide how deep their files are.
pub(crate) fn remove_tree(dir: &Path) -> Result<()> {
    program(&["rm", "-rf", "--one-file-system", &dir.to_string_lossy()])
}

pub(crate) fn unmount_below(dir: &Path) {
    for mount in mounts::below(dir).iter().rev() {
        if let Err(error) = unmount(&mount.point, UnmountFlags::DETACH) {
            tracing::warn!(at = %mount.point.display(), %error, "cannot unmount");
        }
    }
}

/// Identifies a lab's processes: by a mark in their environment, their cgroup, or their network namespace.
pub(crate) struct Scope {
    mark: String,
    cgroup: String,
    /// Mount points of network namespaces, by the namespace's number.
    namespaces: BTreeMap<String, PathBuf>,
}

impl Scope {
    pub fn lab(lab: &str) -> Self {
        Self::new(lab, &dir(lab), &format!("/{}", cgroup::of_lab(lab)))
    }

    /// `namespaces`: a mounted namespace, or a directory of several.
    pub fn new(mark: &str, namespaces: &Path, cgroup: &str) -> Self {
        let mounted = mounts::below(namespaces);
        let mut namespaces: BTreeMap<_, _> = mounted
            .into_iter()
            .filter(|mount| mount.file_system == "nsfs")
            .map(|mount| (mount.root.display().to_string(), mount.point))
            .collect();
        // Never the machine's own, whatever somebody has mounted there.
        for own in [1, std::process::id()] {
            process::netns(own).map(|own| namespaces.remove(&own));
        }
        Self {
            mark: mark.to_string(),
            cgroup: cgroup.to_string(),
            namespaces,
        }
    }

    pub fn processes(&self) -> impl Iterator<Item = process::Id> {
        process::all().filter(|process| {
            process::cgroups(process.pid)
                .iter()
                .any(|path| is_below(path, &self.cgroup))
                || process::netns(process.pid).is_some_and(|ns| self.has_namespace(&ns))
                || process::environment(process.pid, MARK)
                    .is_some_and(|mark| is_below(&mark, &self.mark))
        })
    }

    /// Whether the namespace is still mounted. A daemon may have removed it meanwhile, and the
    /// kernel then gives its number to the next one, which may belong to another lab.
    fn has_namespace(&self, number: &str) -> bool {
        let Some(mount) = self.namespaces.get(number) else {
            return false;
        };
        mount
            .metadata()
            .is_ok_and(|file| number == format!("net:[{}]", file.ino()))
    }

    pub fn stop(&self) {
        self.processes()
            .for_each(|process| process.signal(Signal::STOP));
    }

    /// Repeats until there are none, because they may fork meanwhile.
    pub fn kill(&self) -> Result<()> {
        let sockets = self.namespaces.values().flat_map(|at| foreign_sockets(at));
        let sockets: Vec<PathBuf> = sockets.collect();
        // A process that is ending has lost its marks, but may still be unmounting.
        let mut killed = Vec::new();
        let quiet = process::wait_until(KILL, || {
            // A search reads several files of every process: let the killed ones end first.
            process::wait_until(ENDING, || {
                killed.retain(process::Id::is_alive);
                killed.is_empty()
            });
            let found = self.processes();
            killed.extend(found.inspect(|process| process.signal(Signal::KILL)));
            killed.is_empty()
        });
        for file in sockets {
            let _ = std::fs::remove_file(file);
        }
        match quiet {
            true => Ok(()),
            false => bail!("processes of {} do not die", self.mark),
        }
    }
}

fn is_below(path: &str, parent: &str) -> bool {
    let rest = path.strip_prefix(parent);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Sockets that daemons of this namespace create in the machine's own directories: those of containerd's shims, which have no flag
/// for it.
fn foreign_sockets(netns: &Path) -> Vec<PathBuf> {
    let Ok(table) = collect(enter(netns).args(["cat", "/proc/net/unix"]), b"") else {
        return Vec::new();
    };
    let lines = table.stdout.lines();
    let paths = lines.filter_map(|line| line.split_whitespace().nth(7));
    let shims = paths.filter(|path| path.starts_with("/run/containerd/s/"));
    shims.map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_the_number_of_a_removed_namespace_is_left_alone() {
        let mut child = std::process::Command::new("sleep")
            .arg("120")
            .spawn()
            .unwrap();
        let is_found = |mount: &str| {
            let scope = Scope {
                mark: "no-lab".into(),
                cgroup: "/no-lab".into(),
                namespaces: [(process::netns(child.id()).unwrap(), mount.into())].into(),
            };
            scope.processes().any(|process| process.pid == child.id())
        };
        let found = ["/proc/self/ns/net", "/dev/null", "/no/such/file"].map(is_found);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found, [true, false, false]);
    }
}
