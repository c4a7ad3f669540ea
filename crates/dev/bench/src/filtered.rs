//! A network on which both containers have a policy of 1,000 rules, and so all flows are recorded.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::traffic::ping;
use crate::world::World;

pub const CLIENT: &str = "g1";
pub const SERVER: &str = "g2";
const NETWORK: &str = "filtered";
const RULES: usize = 1000;

/// Returns the server's address. The first call creates the network, which stays for other figures.
pub fn address(world: &World) -> Result<String> {
    let address = || world.address_on(&world.h2, SERVER, NETWORK);
    if let Ok(address) = address() {
        return Ok(address);
    }
    world
        .h1
        .docker_ok(&format!("network create -d overlay --attachable {NETWORK}"))?;
    for (host, name, direction, peer) in [
        (&world.h1, CLIENT, "to", SERVER),
        (&world.h2, SERVER, "from", CLIENT),
    ] {
        let others = (1..RULES).map(|n| match n % 2 {
            0 => format!("container {peer} on {}; ", 10_000 + n),
            _ => format!("10.200.{}.{} on {n}; ", n / 256, n % 256),
        });
        let label = format!(
            "--label=pontoon.allow.{direction}={}container {peer} on 5201, icmp",
            String::from_iter(others)
        );
        host.docker(&[
            "run",
            "-d",
            "--name",
            name,
            "--network",
            NETWORK,
            &label,
            "busybox",
            "sleep",
            "36000",
        ])?
        .ok()?;
    }
    let (began, address) = (Instant::now(), address()?);
    while began.elapsed() < Duration::from_secs(60) {
        if ping(world.inside(&world.h1, CLIENT)?, &address).is_ok() {
            return Ok(address);
        }
    }
    bail!("{CLIENT} does not reach {SERVER}");
}
