//! An image that the manager has built reaches two workers: directly, or by push and pull.
//!
//! Both ways are timed until a task runs on each worker. The registry is on the manager's host,
//! and is empty at the start of each round.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use lab::{Host, Lab};

use super::swarm::Swarm;
use crate::measures::Aim::AtMost;
use crate::report::Row;
use crate::sharing::wait;
use crate::{api, pull, registry};

const ROUNDS: u64 = 3;
const LAYER_MIB: f64 = 40.0;

pub fn transfer(binary: &Path, layers: u64) -> Result<Vec<Row>> {
    let swarm = Swarm::start(Lab::new(&[3])?, binary)?;
    let manager = &swarm.manager;
    let unpushed = format!("{}/unpushed", swarm.registry);
    let store = manager.dir().join("registry");
    let mut direct = Vec::new();
    let mut by_registry = Vec::new();
    let mut layer = Vec::new();
    let mut changed = Vec::new();
    build(manager, "base", "busybox", 1..layers)?;
    for round in 0..ROUNDS {
        eprintln!("images {}/{ROUNDS}", round + 1);
        let registry = registry::serve(manager, &store)?;
        let top = layers + 2 * round;
        build(manager, &unpushed, "base", [top])?;
        let before = received(&swarm)?;
        direct.push(time_from_scratch(&swarm, layers, || {
            deploy(&swarm, &unpushed)
        })?);
        // Layers travel compressed, and all have the same size.
        layer.push((received(&swarm)? - before) / layers as f64);

        build(manager, &unpushed, "base", [top + 1])?;
        let before = received(&swarm)?;
        manager.docker_ok(&format!("service update -d --image {unpushed} app"))?;
        wait_for_tasks(&swarm, &unpushed)?;
        changed.push(received(&swarm)? - before);
        remove(&swarm)?;

        let pushed = format!("{}/pushed{round}", swarm.registry);
        manager.docker_ok(&format!("tag {unpushed} {pushed}"))?;
        by_registry.push(time_from_scratch(&swarm, layers, || {
            slow_docker(manager, &["push", &pushed])?;
            deploy(&swarm, &pushed)
        })?);
        remove(&swarm)?;
        drop(registry);
        fs::remove_dir_all(&store)?;
    }
    swarm.down()?;
    let whole = format!("image of {} MiB to two nodes", layers as f64 * LAYER_MIB);
    let top = "sent to a node after a changed top layer";
    Ok(vec![
        Row::new(
            &whole,
            "s",
            AtMost(1.0),
            "push and pull",
            &direct,
            &by_registry,
        ),
        // The swarm's own messages count too.
        Row::new(top, "MiB", AtMost(1.05), "one layer", &changed, &layer),
    ])
}

/// Adds one layer to `base` for each seed.
fn build(host: &Host, tag: &str, base: &str, seeds: impl IntoIterator<Item = u64>) -> Result<()> {
    let context = host.dir().join("context");
    fs::create_dir(&context)?;
    let mut dockerfile = format!("FROM {base}\n");
    for seed in seeds {
        fs::write(context.join(format!("{seed}.tar")), pull::layer(seed)?)?;
        writeln!(dockerfile, "ADD {seed}.tar /")?;
    }
    fs::write(context.join("Dockerfile"), dockerfile)?;
    slow_docker(host, &["build", "-t", tag, &context.to_string_lossy()])?;
    Ok(fs::remove_dir_all(context)?)
}

/// Runs a command that may take longer than the minute of [`Host::docker`].
fn slow_docker(host: &Host, args: &[&str]) -> Result<()> {
    let mut command = host.command("timeout");
    command.env("DOCKER_BUILDKIT", "0").args(["600", "docker"]);
    let output = command.args(args).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "docker {args:?}: {error}");
    Ok(())
}

/// Returns seconds. Fails if the workers have received too little for the whole image.
fn time_from_scratch(swarm: &Swarm, layers: u64, send: impl Fn() -> Result<()>) -> Result<f64> {
    // Neither way shall wait for the other's writes.
    rustix::fs::syncfs(fs::File::open(swarm.manager.dir())?)?;
    let before = received(swarm)?;
    let began = Instant::now();
    send()?;
    let took = began.elapsed().as_secs_f64();
    let got = received(swarm)? - before;
    eprintln!("{took:.1} s, {got:.0} MiB to each worker");
    // Half of each layer is random.
    let least = layers as f64 * LAYER_MIB / 2.0;
    ensure!(got >= least, "the workers kept layers of an earlier round");
    Ok(took)
}

fn deploy(swarm: &Swarm, image: &str) -> Result<()> {
    swarm.manager.docker_ok(&format!(
        "service create -d --name app --mode global --constraint node.role==worker \
         --stop-grace-period 0s --update-parallelism 0 {image} sleep 36000"
    ))?;
    wait_for_tasks(swarm, image)
}

/// Waits until each worker runs the image that has this name on the manager.
fn wait_for_tasks(swarm: &Swarm, image: &str) -> Result<()> {
    let image = api::get(&swarm.manager.socket(), &format!("/images/{image}/json"))?;
    for worker in &swarm.workers {
        wait(300, &format!("{} runs the image", worker.name), || {
            Ok(api::get(&worker.socket(), "/containers/json")?[0]["ImageID"] == image["Id"])
        })?;
    }
    Ok(())
}

/// Removes the service, and all images of the workers.
fn remove(swarm: &Swarm) -> Result<()> {
    swarm.manager.docker_ok("service rm app")?;
    for worker in &swarm.workers {
        wait(60, &format!("{} has no image", worker.name), || {
            worker.docker_ok("image prune -af")?;
            Ok(worker.docker_ok("images -aq")?.is_empty())
        })?;
    }
    Ok(())
}

/// Returns the MiB that a worker's NIC has received, on average.
fn received(swarm: &Swarm) -> Result<f64> {
    let mut bytes = 0.0;
    for worker in &swarm.workers {
        let link = worker.exec(&["ip", "-j", "-s", "link", "show", "eth0"])?;
        let link: serde_json::Value = serde_json::from_str(&link.ok()?)?;
        let counter = link[0]["stats64"]["rx"]["bytes"].as_f64();
        bytes += counter.context("eth0 has no counter of bytes")?;
    }
    Ok(bytes / swarm.workers.len() as f64 / f64::from(1 << 20))
}
