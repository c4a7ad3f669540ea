//! Memory of an engine: that of all processes in its host's namespace, where no container runs.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Result, bail};
use lab::Host;
use serde_json::json;

use crate::api;
use crate::failover::all_ready;
use crate::world::World;

/// Resident MiB of the daemon and its helpers on a host with one container.
pub fn resident(world: &World) -> Result<f64> {
    resident_on(&world.h2)
}

pub fn resident_on(host: &Host) -> Result<f64> {
    sum(host, None, "status", &["VmRSS:"])
}

/// Resident MiB of a manager's daemon and its helpers that has started with a thousand services without tasks.
pub fn thousand_services(world: &World) -> Result<f64> {
    let socket = world.h1.socket();
    let name = |n| format!("idle{n}");
    for n in 0..1000 {
        let spec = json!({
            "Name": name(n),
            "TaskTemplate": {"ContainerSpec": {"Image": "busybox:latest"}},
            "Mode": {"Replicated": {"Replicas": 0}},
        });
        api::post(&socket, "/v1.41/services/create", &spec)?;
    }
    world.h1.restart_daemon()?;
    all_ready(&world.h1)?;
    let resident = resident_on(&world.h1);
    for n in 0..1000 {
        api::delete(&socket, &format!("/v1.41/services/{}", name(n)))?;
    }
    resident
}

/// MiB that only these processes use, without program code that several share.
pub fn private(host: &Host) -> Result<f64> {
    sum(
        host,
        None,
        "smaps_rollup",
        &["Private_Clean:", "Private_Dirty:"],
    )
}

/// Adds up lines like `VmRSS:  1234 kB` in a file of each process, or of those of one program.
pub fn sum(
    host: &Host,
    program: Option<&std::path::Path>,
    file: &str,
    keys: &[&str],
) -> Result<f64> {
    let netns = std::fs::metadata(host.netns())?.ino();
    let mut kib = 0;
    for entry in std::fs::read_dir("/proc")? {
        let path = entry?.path();
        if program.is_some() && path.join("exe").read_link().ok().as_deref() != program {
            continue;
        }
        // A process may end meanwhile. It is not counted.
        if std::fs::metadata(path.join("ns/net")).is_ok_and(|m| m.ino() == netns) {
            let text = std::fs::read_to_string(path.join(file)).unwrap_or_default();
            kib += text
                .lines()
                .filter_map(|line| figure(line, keys))
                .sum::<u64>();
        }
    }
    if kib == 0 {
        bail!("no process of the engine found");
    }
    Ok(kib as f64 / 1024.0)
}

fn figure(line: &str, keys: &[&str]) -> Option<u64> {
    let mut words = line.split_whitespace();
    words.next().filter(|key| keys.contains(key))?;
    words.next()?.parse().ok()
}
