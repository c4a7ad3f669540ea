//! Two nodes behind NATs that have never talked, 40 ms from each other and from their relay.
//!
//! The tunnels run without daemons, because in a small swarm gossip soon introduces all nodes.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use lab::{Lab, Router};
use swarm::anywhere::DEFAULT_PORT;
use tunnel::{PathKind, SwarmPeer};

use crate::bare_tunnel::{BareTunnel, key};
use crate::process::Running;
use crate::report::Row;
use crate::sharing::wait;

pub fn rows(binary: &Path, rounds: u8) -> Result<Vec<Row>> {
    let all = (0..rounds).map(|_| round(binary));
    let (answered, direct): (Vec<_>, Vec<_>) = all.collect::<Result<_>>()?;
    Ok(vec![
        Row::limited("NAT to NAT, first packet answered", "ms", &answered, 1000.0),
        Row::limited("NAT to NAT, path is direct", "ms", &direct, 5000.0),
    ])
}

/// Returns the milliseconds from the first packet to its answer, and to a direct path.
fn round(binary: &Path) -> Result<(f64, f64)> {
    let mut lab = Lab::in_memory(&[3])?;
    lab.put_behind(Router::PortKeeping, &["h2"])?;
    lab.put_behind(Router::Double, &["h3"])?;
    let hosts = [lab.host("h1")?, lab.host("h2")?, lab.host("h3")?];
    let mut peers = Vec::new();
    for (number, host) in (1..).zip(&hosts) {
        lab.slow_down(&host.name, 10, 0.0)?;
        peers.push(SwarmPeer {
            address: tunnel::device::address(number),
            public_key: key(number.into()).public()?,
            endpoints: [(host.addr, DEFAULT_PORT).into()].into(),
            accepts_tcp: number == 1,
            relay_rank: (number == 1).then_some(0),
        });
    }
    let mut tunnels = Vec::new();
    for ((number, host), own) in (1..).zip(&hosts).zip(&peers) {
        let listen = (Ipv4Addr::UNSPECIFIED, DEFAULT_PORT).into();
        let mut tunnel = BareTunnel::start(binary, host, key(number), own.address, listen)?;
        tunnel.swarm.relay_rank = own.relay_rank;
        tunnel.swarm.accepts_tcp = own.accepts_tcp;
        tunnel.configure(&peers)?;
        tunnels.push(tunnel);
    }
    // The nodes find their relay.
    std::thread::sleep(Duration::from_secs(3));

    let from = peers[1].address.to_string();
    let to = peers[2].address.to_string();
    let began = Instant::now();
    let first = hosts[1].exec(&["ping", "-c1", "-W10", "-I", &from, &to])?;
    first.ok().context("the first packet is lost")?;
    let answered = began.elapsed().as_secs_f64() * 1000.0;
    let _pings = Running::start(hosts[1].command("ping").args(["-i0.02", "-I", &from, &to]))?;
    wait(60, "the path is direct", || {
        let status = tunnels[1].configure(&peers)?;
        let paths = status.peers.iter().filter_map(|peer| peer.path.as_ref());
        // One leads to the relay.
        Ok(paths.filter(|path| path.kind == PathKind::Direct).count() == 2)
    })?;
    Ok((answered, began.elapsed().as_secs_f64() * 1000.0))
}
