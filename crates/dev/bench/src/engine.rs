//! The engines that are compared.

use std::path::Path;

use anyhow::{Result, bail};
use lab::Host;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Engine {
    Pontoon,
    /// Pontoon with Docker's runtime. Without systemd, it would prefer a current crun.
    WithRunc,
    /// Pontoon with `--fast-path=off`.
    SlowPath,
    /// Pontoon with `--esp-format=docker`.
    KernelEsp,
    /// Pontoon with networks over etcd instead of a swarm. The store runs on h1.
    OverEtcd,
    /// Pontoon in a mesh, which encrypts all packets between hosts.
    OverMesh,
    /// Pontoon as `pontoon install` leaves it, under systemd.
    Installed,
    /// The same with a current crun and `crun-under-systemd`.
    InstalledWithCrun,
    InstalledDocker,
    Docker,
    /// It has no daemon and no networks across hosts: only a bridge on h1.
    Podman,
}

/// The engines of h1, which manages the swarm, of h2, and perhaps of h3.
pub type Engines = [Engine];

impl Engine {
    /// Starts the engine's daemon. `binary` is Pontoon's program.
    pub fn start(self, host: &Host, binary: &Path, flags: &[&str]) -> Result<()> {
        match self {
            Self::Docker => host.spawn_dockerd(flags),
            Self::Podman => bail!("podman has no daemon"),
            _ => host.spawn_pontoon(binary, flags),
        }
    }
}

pub fn kernel_has(module: &str) -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let modules = format!("/lib/modules/{}/modules.dep", release.trim());
    let modules = std::fs::read_to_string(modules).unwrap_or_default();
    modules.contains(&format!("/{module}.ko")) || Path::new("/sys/module").join(module).exists()
}
