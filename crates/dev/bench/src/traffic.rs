//! Throughput and latency between containers, by iperf3 and ping.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use lab::Host;
use serde_json::Value;

use crate::meter::busy_time;
use crate::world::World;

/// Length of the data in short datagrams.
const SHORT: &str = "64";
/// Options of iperf3 for as many datagrams as it can send, of the size that QUIC begins with.
pub const LONG_DATAGRAMS: &[&str] = &["-u", "-b", "0", "-l", "1200"];

/// Between containers on two hosts, with these options of iperf3.
pub fn overlay(world: &World, options: &[&str]) -> Result<f64> {
    to_c2(world, &world.address(&world.h2, "c2")?, options)
}

/// From c1 to one of the addresses of c2.
pub fn to_c2(world: &World, address: &str, options: &[&str]) -> Result<f64> {
    let server = world.inside(&world.h2, "c2")?;
    let arguments = [&["-c", address], options].concat();
    iperf(server, &|| world.inside(&world.h1, "c1"), &arguments)
}

/// From host to host, without any tunnel.
pub fn underlay(world: &World) -> Result<f64> {
    between(&world.h1, &world.h2, &world.h2.addr.to_string())
}

/// From one host to an address of another.
pub fn between(client: &Host, server: &Host, address: &str) -> Result<f64> {
    iperf(
        server.command("env"),
        &|| Ok(client.command("env")),
        &["-c", address],
    )
}

pub fn overlay_in_short_packets(world: &World) -> Result<f64> {
    in_short_packets(&|| world.inside(&world.h1, "c1"), || overlay(world, &[]))
}

pub fn underlay_in_short_packets(world: &World) -> Result<f64> {
    in_short_packets(&|| Ok(world.h1.command("env")), || underlay(world))
}

/// Takes a figure with packets that are no longer than the MTU also inside the hosts, as with a network card that cannot split them.
fn in_short_packets(
    sender: &dyn Fn() -> Result<Command>,
    take: impl FnOnce() -> Result<f64>,
) -> Result<f64> {
    let set_segments = |count: &str| -> Result<()> {
        let mut ip = sender()?;
        ip.args(["ip", "link", "set", "eth0", "gso_max_segs", count]);
        anyhow::ensure!(ip.status()?.success(), "cannot set gso_max_segs");
        Ok(())
    };
    set_segments("1")?;
    let figure = take();
    set_segments("65535")?;
    figure
}

/// Thousands of short datagrams that arrive in a second.
pub fn datagrams(world: &World) -> Result<f64> {
    let gigabits = overlay(world, &["-u", "-b", "0", "-l", SHORT])?;
    Ok(gigabits * 1e6 / 8.0 / SHORT.parse::<f64>()?)
}

/// Milliseconds of CPU time that the whole machine needs for a gigabyte.
///
/// The connection runs at full speed: to keep to a lower rate, iperf3 waits in a busy loop.
pub fn cpu_time(world: &World) -> Result<f64> {
    let address = world.address(&world.h2, "c2")?;
    std::thread::scope(|scope| {
        let transfer = scope.spawn(|| to_c2(world, &address, &[]));
        // Within the three seconds that iperf3 counts.
        std::thread::sleep(Duration::from_millis(1200));
        let (before, began) = (busy_time()?, Instant::now());
        std::thread::sleep(Duration::from_millis(2700));
        let per_second = (busy_time()? - before) / began.elapsed().as_secs_f64();
        let gigabits = transfer
            .join()
            .ok()
            .context("the transfer has panicked")??;
        Ok(per_second / (gigabits / 8.0))
    })
}

/// Between two containers on one host.
pub fn bridge(world: &World) -> Result<f64> {
    with_pair(world, || {
        let to = world.address_on(&world.h1, "b2", "pair")?;
        let server = world.inside(&world.h1, "b2")?;
        iperf(server, &|| world.inside(&world.h1, "b1"), &["-c", &to])
    })
}

/// From another host to a published port.
pub fn published(world: &World) -> Result<f64> {
    with_pair(world, || {
        let server = world.inside(&world.h1, "b2")?;
        let client = || Ok(world.h2.command("env"));
        iperf(server, &client, &["-c", &world.h1.addr.to_string()])
    })
}

fn with_pair(world: &World, take: impl Fn() -> Result<f64>) -> Result<f64> {
    world.engine(&world.h1, "network create --subnet 10.123.0.0/24 pair")?;
    for (name, options) in [("b1", ""), ("b2", "-p 5201:5201")] {
        world.run(name, &format!("--network pair {options}"))?;
    }
    let figure = take();
    world.engine(&world.h1, "rm -f b1 b2")?;
    world.engine(&world.h1, "network rm pair")?;
    figure
}

/// One TCP stream for three seconds, Gbit/s as received.
pub fn iperf(
    mut server: Command,
    client: &dyn Fn() -> Result<Command>,
    to: &[&str],
) -> Result<f64> {
    let mut server = server
        .args(["iperf3", "-s", "-1"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let mut figure = None;
    // The server needs a moment to listen.
    for _ in 0..50 {
        std::thread::sleep(std::time::Duration::from_millis(20));
        let output = client()?
            .arg("iperf3")
            .args(to)
            .args(["-t", "3", "-O", "1", "-J"])
            .output()?;
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        figure = json["end"]["sum_received"]["bits_per_second"].as_f64();
        if figure.is_some() {
            break;
        }
    }
    if figure.is_none() {
        server.kill()?;
    }
    server.wait()?;
    Ok(figure.context("iperf3 gave no figure")? / 1e9)
}

pub fn round_trip(world: &World) -> Result<f64> {
    round_trip_to(world, &world.address(&world.h2, "c2")?)
}

pub fn round_trip_to(world: &World, address: &str) -> Result<f64> {
    ping(world.inside(&world.h1, "c1")?, address)
}

/// Median of 400 echo requests, 2 ms apart, in microseconds.
pub fn ping(mut client: Command, address: &str) -> Result<f64> {
    let output = client
        .args(["ping", "-n", "-c", "400", "-i", "0.002", address])
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let time = |line: &str| {
        line.split("time=")
            .nth(1)?
            .split(' ')
            .next()?
            .parse::<f64>()
            .ok()
    };
    let mut times: Vec<f64> = text.lines().filter_map(time).collect();
    times.sort_by(f64::total_cmp);
    let median = times
        .get(times.len() / 2)
        .context("ping was not answered")?;
    Ok(median * 1000.0)
}
