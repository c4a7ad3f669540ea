//! Time of the stock CLI's `exec` and `ps` across nodes.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use lab::Lab;

use super::swarm::Swarm;
use crate::commands::time;
use crate::measures::Aim::AtMost;
use crate::report::Row;

const ROUNDS: usize = 31;
const CONTAINERS_PER_NODE: usize = 4;
const PS_LIMIT_MS: f64 = 300.0;

/// Enters one task through each of the manager's sockets, and through that of its own node.
pub fn exec(binary: &Path) -> Result<Vec<Row>> {
    let swarm = Swarm::start(Lab::in_memory(&[3])?, binary)?;
    swarm.manager.docker_ok(
        "service create -d --no-resolve-image --constraint node.hostname==h2 busybox sleep 36000",
    )?;
    swarm.wait_for_containers(1)?;
    let worker = &swarm.workers[0];
    let exec = format!("exec {} true", worker.docker_ok("ps --format {{.Names}}")?);
    let mut rows = Vec::new();
    for (name, client) in [
        ("remote exec, a manager's socket", &swarm.manager),
        ("remote exec, the swarm's endpoint", &swarm.endpoint),
    ] {
        let mut remote = Vec::new();
        let mut local = Vec::new();
        for _ in 0..ROUNDS {
            remote.push(time(client, &exec)?);
            local.push(time(worker, &exec)?);
        }
        rows.push(Row::new(name, "ms", AtMost(1.3), "local", &remote, &local));
    }
    swarm.down()?;
    Ok(rows)
}

/// Lists the containers of all nodes. Fails if a listing lacks one.
pub fn ps(binary: &Path, nodes: usize) -> Result<Vec<Row>> {
    let swarm = Swarm::start(Lab::in_memory(&[nodes])?, binary)?;
    for node in swarm.workers.iter().chain([&swarm.manager]) {
        for _ in 0..CONTAINERS_PER_NODE {
            node.docker_ok("run -d busybox sleep 36000")?;
        }
    }
    let all = nodes * CONTAINERS_PER_NODE;
    swarm.wait_for_containers(all)?;
    let mut took = Vec::new();
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let listed = swarm.containers()?;
        took.push(began.elapsed().as_secs_f64() * 1000.0);
        ensure!(
            listed == all,
            "docker ps lists {listed} of {all} containers"
        );
    }
    swarm.down()?;
    let name = format!("docker ps, {all} containers on {nodes} nodes");
    Ok(vec![Row::limited(&name, "ms", &took, PS_LIMIT_MS)])
}
