//! An encrypted network between the same containers as the plain one.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::queueing;
use crate::traffic::{LONG_DATAGRAMS, round_trip_to, to_c2};
use crate::world::World;

const NETWORK: &str = "secret";

pub fn throughput(world: &World) -> Result<f64> {
    to_c2(world, &address(world)?, &[])
}

pub fn datagrams(world: &World) -> Result<f64> {
    to_c2(world, &address(world)?, LONG_DATAGRAMS)
}

pub fn round_trip(world: &World) -> Result<f64> {
    round_trip_to(world, &address(world)?)
}

pub fn beside_transfer(world: &World) -> Result<f64> {
    let ends = [world.netns(&world.h1, "c1")?, world.netns(&world.h2, "c2")?];
    queueing::p99(ends, &address(world)?, || throughput(world))
}

/// Returns the address of c2. The first call creates the network, which stays for other figures.
fn address(world: &World) -> Result<String> {
    let address = || {
        let address = world.address_on(&world.h2, "c2", NETWORK).ok();
        address.filter(|address| address.parse::<IpAddr>().is_ok())
    };
    if let Some(address) = address() {
        return Ok(address);
    }
    let create = format!("network create -d overlay --opt encrypted --attachable {NETWORK}");
    world.h1.docker_ok(&create)?;
    for (host, container) in [(&world.h1, "c1"), (&world.h2, "c2")] {
        host.docker_ok(&format!("network connect {NETWORK} {container}"))?;
    }
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(60) {
        if let Some(address) = address()
            && round_trip_to(world, &address).is_ok()
        {
            return Ok(address);
        }
    }
    bail!("c1 and c2 do not reach each other on the encrypted network");
}
