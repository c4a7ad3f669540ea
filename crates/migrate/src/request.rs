//! The user's request, and the services that the program provides for it.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::inventory::{Selector, Side};
use crate::plan::Plan;

pub struct Request {
    pub to: Side,
    pub dry_run: bool,
    pub leave: Vec<Selector>,
    /// The time in which differences may still go away, as when a container waits for its database.
    pub wait: Duration,
    pub docker_root: Option<PathBuf>,
    pub docker_exec_root: Option<PathBuf>,
    pub containerd_root: Option<PathBuf>,
    pub store: Option<StoreKind>,
    /// The data root in Docker's `daemon.json`.
    pub configured_docker_root: Option<PathBuf>,
    pub data_root: PathBuf,
    /// The user has not chosen the data root, so it may become a link to Docker's disk.
    pub may_relocate: bool,
    pub exec_root: PathBuf,
    /// The command stops and starts the engines itself, with systemd.
    pub manages_units: bool,
    /// The configuration with which Pontoon's unit would start, or why it would not.
    pub daemon: Option<Result<engine::Config, String>>,
    /// Settings of dockerd that Pontoon would not have, by name, with their remedies.
    pub dropped_settings: BTreeMap<String, String>,
    /// The `--cgroup-parent` of dockerd.
    pub dockers_cgroup_parent: Option<String>,
    /// The keys in dockerd's `daemon.json` that it does not know.
    pub pontoons_keys: Vec<&'static str>,
    /// The host runs Pontoon's networks beside Docker.
    pub is_in_mesh: bool,
    /// The alias of Pontoon's own links.
    pub kernel_mark: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    Overlay2,
    Containerd,
}

/// A dockerd that runs in this network namespace.
pub struct Dockerd {
    /// The address of its API, if it has one without TLS.
    pub address: Option<String>,
    pub exec_root: PathBuf,
}

pub trait Host {
    fn dockerd(&self) -> Option<Dockerd>;

    /// Sends a request to an engine, and returns the body of a successful response.
    fn ask(
        &self,
        address: &str,
        method: &str,
        path: &str,
        timeout: Duration,
    ) -> impl Future<Output = Result<Vec<u8>>>;

    /// Creates Pontoon's data root as the daemon would.
    fn claim(&self, data_root: &Path) -> Result<()>;

    /// Removes the links, rules and namespaces of a stopped Pontoon.
    fn clear_kernel(&self, exec_root: &Path) -> Result<()>;

    /// Called with a plan before it is carried out.
    fn announce(&self, plan: &Plan);
}

/// Names the next step. A closed terminal must not end the move.
pub fn progress(step: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{step}");
}

pub fn warn_on_error(result: Result<()>) {
    if let Err(error) = result {
        progress(format_args!("warning: {error:#}"));
    }
}

/// Turns an error into a warning during a rollback, which goes on wherever no data is at stake.
pub fn tolerate(result: Result<()>, is_rollback: bool) -> Result<()> {
    if !is_rollback {
        return result;
    }
    warn_on_error(result);
    Ok(())
}

/// Shows the progress of work that is usually quick, every two seconds.
#[derive(Default)]
pub struct Slow(Option<Instant>);

impl Slow {
    pub fn progress(&mut self, step: impl std::fmt::Display) {
        let last = self.0.get_or_insert_with(Instant::now);
        if last.elapsed() > Duration::from_secs(2) {
            *last = Instant::now();
            progress(step);
        }
    }
}
