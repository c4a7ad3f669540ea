//! The rate of one TCP connection between containers.

use std::path::Path;

use anyhow::Result;

use super::swarm::{self, Node};
use crate::measures::Aim::AtLeast;
use crate::report::Row;
use crate::traffic::iperf;

/// Each row compares paths through the same number of NATs.
pub fn rows(binary: &Path, rounds: u8) -> Result<Vec<Row>> {
    let (_lab, [h1, h2, h3, h4, h5]) = swarm::anywhere(binary)?;
    let (_other_lab, [first, second]) = swarm::encrypted(binary)?;
    first.wait_for_answer(&second)?;
    let rate =
        |from: &Node, to: &Node| iperf(to.inside(), &|| Ok(from.inside()), &["-c", &to.address]);
    let rate_on = |kind, from: &Node, to: &Node| {
        from.wait_for_path(to, kind)?;
        rate(from, to)
    };
    let [mut encrypted, mut public, mut punched, mut relayed] = [const { Vec::new() }; 4];
    for _ in 0..rounds {
        encrypted.push(rate(&first, &second)?);
        public.push(rate_on("direct", &h1, &h2)?);
        punched.push(rate_on("direct", &h3, &h4)?);
        relayed.push(rate_on("relayed", &h3, &h5)?);
    }
    let row = |name, aim, other, ours, theirs| Row::new(name, "Gbit/s", aim, other, ours, theirs);
    Ok(vec![
        row(
            "TCP, direct",
            AtLeast(0.95),
            "encrypted",
            &public,
            &encrypted,
        ),
        row("TCP, relayed", AtLeast(0.4), "direct", &relayed, &punched),
    ])
}
