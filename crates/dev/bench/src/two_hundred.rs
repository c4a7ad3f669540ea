//! An engine outside a swarm while its containers grow from none to two hundred.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, bail};
use lab::{Host, Lab};

use crate::api;
use crate::engine::Engine;
use crate::memory;
use crate::world::{TwoHundred, World};

/// Numbers of containers at which memory is read.
const STEPS: [usize; 4] = [0, 1, 50, 200];

pub fn figures(world: &World) -> Result<&TwoHundred> {
    if let Some(figures) = world.two_hundred.get() {
        return Ok(figures);
    }
    let lab = Lab::new(&[1])?;
    let host = lab.host("h1")?;
    let figures = measure(&host, world.engine_of_h1(), &world.binary);
    let left = lab.down();
    let figures = figures?;
    if !left.is_empty() {
        bail!("left behind: {}", left.join(", "));
    }
    Ok(world.two_hundred.get_or_init(|| figures))
}

fn measure(host: &Host, engine: Engine, binary: &Path) -> Result<TwoHundred> {
    let flags = ["--log-level", "warn", "--live-restore"];
    engine.start(host, binary, &flags)?;
    host.import_busybox()?;
    // What importing took is not the engine's everyday memory.
    host.restart_daemon()?;
    let mut running = 0;
    let mut memory_with = [0.0; STEPS.len()];
    for (memory, containers) in memory_with.iter_mut().zip(STEPS) {
        for i in running..containers {
            host.docker_ok(&format!("run -d --name c{i} busybox sleep 36000"))?;
        }
        running = containers;
        *memory = memory::resident_on(host)?;
    }
    let socket = host.socket();
    let began = Instant::now();
    let listed = host.docker_ok("ps -q")?.lines().count();
    let ps = began.elapsed().as_secs_f64() * 1000.0;
    if listed != running {
        bail!("{listed} of {running} containers are listed");
    }
    let rate = |path: &str, requests: u32| -> Result<f64> {
        let began = Instant::now();
        for _ in 0..requests {
            api::get(&socket, path)?;
        }
        Ok(f64::from(requests) / began.elapsed().as_secs_f64())
    };
    let lists = rate("/v1.41/containers/json", 100)?;
    let inspects = rate("/v1.41/containers/c100/json", 1000)?;
    host.stop_daemon()?;
    let began = Instant::now();
    host.start_daemon()?;
    let start = began.elapsed().as_secs_f64() * 1000.0;
    let still = host.docker_ok("ps -q")?.lines().count();
    if still != running {
        bail!("{still} of {running} containers run after the restart");
    }
    Ok(TwoHundred {
        memory_with,
        ps,
        lists,
        inspects,
        start,
    })
}
