//! Time of everyday commands, without a network's part.

use anyhow::Result;
use lab::Host;

use crate::meter;
use crate::world::World;

/// A container that runs `true` and is removed.
pub fn run_and_remove(world: &World) -> Result<f64> {
    time(&world.h1, "run --rm busybox true")
}

pub fn run_without_network(world: &World) -> Result<f64> {
    let took = time(
        &world.h1,
        "run -d --name bench --network none busybox sleep 36000",
    )?;
    world.h1.docker_ok("rm -f bench")?;
    Ok(took)
}

pub fn exec(world: &World) -> Result<f64> {
    time(&world.h1, "exec c1 true")
}

pub fn remove_running(world: &World) -> Result<f64> {
    world.run("bench", "")?;
    time(&world.h1, "rm -f bench")
}

/// Milliseconds that the stock CLI takes for a command.
pub fn time(host: &Host, command: &str) -> Result<f64> {
    meter::time(1, || host.docker_ok(command))
}
