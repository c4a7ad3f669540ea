//! Throughput and latency of a container's resolver.

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use crate::name_server::FOREIGN;
use crate::world::World;

/// Number of queries that wait for an answer at the same time.
const WINDOW: usize = 64;
const LONG: Duration = Duration::from_secs(2);
/// A query is repeated after this time without an answer.
const LOST: Duration = Duration::from_millis(100);

pub struct Load {
    /// Answers per second.
    pub rate: f64,
    /// 99th percentile of the latency in microseconds.
    pub p99: f64,
}

impl Load {
    pub fn print(&self) {
        println!("{} {}", self.rate, self.p99);
    }
}

/// Queries from inside a container for a name on its network.
pub fn own(world: &World) -> Result<Load> {
    inside(world, "c1", "c2")
}

/// Queries for a name that the resolver has to forward once, and may cache for an hour.
pub fn foreign(world: &World) -> Result<Load> {
    inside(world, "c1", FOREIGN)
}

/// Like [`foreign`], from a container whose policy has 1,000 names. Each answer goes to the kernel.
pub fn under_policy(world: &World) -> Result<Load> {
    let others: String = (1..1000).map(|n| format!("*.n{n}.test, ")).collect();
    let label = format!("--label=pontoon.allow.to={others}{FOREIGN} on 443");
    // The policy filter stays off the networks of other figures.
    world.h1.docker_ok("network create named")?;
    let run = [
        "run",
        "-d",
        "--name=n1",
        "--network=named",
        &label,
        "busybox",
        "sleep",
        "600",
    ];
    world.h1.docker(&run)?.ok()?;
    let load = inside(world, "n1", FOREIGN);
    world.h1.docker_ok("rm -f n1")?;
    world.h1.docker_ok("network rm named")?;
    load
}

fn inside(world: &World, container: &str, name: &str) -> Result<Load> {
    let this = std::env::current_exe()?;
    let mut load = world.inside(&world.h1, container)?;
    let output = load
        .arg(this)
        .args(["dns-load", world.resolver(), name])
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let figures: Vec<f64> = text
        .split_whitespace()
        .filter_map(|figure| figure.parse().ok())
        .collect();
    let [rate, p99] = figures[..] else {
        bail!("no figure: {}", String::from_utf8_lossy(&output.stderr));
    };
    Ok(Load { rate, p99 })
}

/// Keeps `WINDOW` queries waiting for some seconds.
pub fn load(server: &str, name: &str) -> Result<Load> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(LOST))?;
    let questions: Vec<_> = (0..WINDOW).map(|id| question(id as u16, name)).collect();
    let mut since = vec![Instant::now(); WINDOW];
    for question in &questions {
        socket.send(question)?;
    }
    let mut buffer = [0; 1500];
    let (mut took, began) = (Vec::new(), Instant::now());
    while began.elapsed() < LONG {
        match socket.recv(&mut buffer) {
            Ok(n) if n >= 12 => {
                // Only NOERROR with at least one record counts as an answer.
                if buffer[3] & 0x0f != 0 || buffer[6..8] == [0, 0] {
                    bail!("{name} is not known to {server}");
                }
                let id = usize::from(u16::from_be_bytes([buffer[0], buffer[1]]));
                let now = Instant::now();
                let since = since.get_mut(id).context("an answer to no question")?;
                took.push(now - *since);
                *since = now;
                socket.send(&questions[id])?;
            }
            Ok(_) => bail!("an answer of no use"),
            Err(_) => {
                for question in &questions {
                    socket.send(question)?;
                }
            }
        }
    }
    let rate = took.len() as f64 / began.elapsed().as_secs_f64();
    took.sort();
    let p99 = took.get(took.len() * 99 / 100).context("no answer")?;
    Ok(Load {
        rate,
        p99: p99.as_secs_f64() * 1e6,
    })
}

/// Builds an A query.
pub fn question(id: u16, name: &str) -> Vec<u8> {
    let mut packet = id.to_be_bytes().to_vec();
    packet.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        packet.push(label.len() as u8);
        packet.extend(label.as_bytes());
    }
    packet.extend([0, 0, 1, 0, 1]);
    packet
}
