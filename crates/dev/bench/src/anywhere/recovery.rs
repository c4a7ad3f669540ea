//! The time until traffic is back after a fault that no node is told about.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::swarm::{self, Node};
use crate::report::Row;

const LIMIT_MS: f64 = 5000.0;

pub fn rows(binary: &Path, rounds: u8) -> Result<Vec<Row>> {
    let (mut lab, [_, _, h3, h4, h5]) = swarm::anywhere(binary)?;
    let mut moved = Vec::new();
    let mut died = Vec::new();
    for _ in 0..rounds {
        h4.wait_for_path(&h3, "direct")?;
        moved.push(outage(&h4, &h3, || lab.change_public_address("h3"))?);
        h5.wait_for_path(&h3, "relayed")?;
        died.push(outage(&h5, &h3, || {
            lab.loss(h5.path(&h3)?["Relay"].as_str().context("no relay")?, 100)
        })?);
        lab.heal()?;
    }
    Ok(vec![
        Row::limited(
            "new public address, traffic is back",
            "ms",
            &moved,
            LIMIT_MS,
        ),
        Row::limited("dead relay, traffic is back", "ms", &died, LIMIT_MS),
    ])
}

/// Returns the milliseconds from the fault to an answered ping. Fails if TCP does not survive.
fn outage(from: &Node, to: &Node, fault: impl FnOnce() -> Result<()>) -> Result<f64> {
    let listener = netstate::run_in_netns(&to.netns, || TcpListener::bind((&*to.address, 0)))??;
    let address = listener.local_addr()?;
    let mut client = netstate::run_in_netns(&from.netns, || TcpStream::connect(address))??;
    let (mut server, _) = listener.accept()?;
    let _pings = from.keep_pinging(to)?;
    // The fault comes at any moment between two keepalives.
    std::thread::sleep(Duration::from_millis(rand::random_range(4000..7000)));
    fault()?;
    let began = Instant::now();
    client.write_all(b"?")?;
    from.wait_for_answer(to)?;
    let took = began.elapsed();
    server.set_read_timeout(Some(Duration::from_secs(60)))?;
    server
        .read_exact(&mut [0])
        .context("TCP has not survived")?;
    Ok(took.as_secs_f64() * 1000.0)
}
