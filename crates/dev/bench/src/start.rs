//! Time in which a container on an overlay starts.

use std::time::Instant;

use anyhow::{Result, bail};

use crate::sharing::NETWORK;
use crate::world::World;
use crate::{api, commands};

/// Duration of `docker run -d` in milliseconds.
pub fn returns(world: &World) -> Result<f64> {
    let took = run(world)?;
    remove(world)?;
    Ok(took)
}

/// Time from `docker run -d` to the first answered ping from the other host.
pub fn first_ping(world: &World) -> Result<f64> {
    let mut ping = world.inside(&world.h2, "c2")?;
    let began = Instant::now();
    run(world)?;
    let container = api::get(&world.h1.socket(), "/containers/bench/json")?;
    let address = container["NetworkSettings"]["Networks"][NETWORK]["IPAddress"]
        .as_str()
        .unwrap_or_default();
    // With -w, -c 1 means: until the first answer.
    let answered = ping
        .args([
            "ping", "-n", "-q", "-c", "1", "-w", "5", "-i", "0.005", address,
        ])
        .output()?
        .status
        .success();
    let took = began.elapsed();
    remove(world)?;
    if !answered {
        bail!("no answer within five seconds");
    }
    Ok(took.as_secs_f64() * 1000.0)
}

fn run(world: &World) -> Result<f64> {
    commands::time(
        &world.h1,
        &format!("run -d --name bench --network {NETWORK} busybox sleep 36000"),
    )
}

fn remove(world: &World) -> Result<()> {
    world.h1.docker_ok("rm -f bench")?;
    Ok(())
}
