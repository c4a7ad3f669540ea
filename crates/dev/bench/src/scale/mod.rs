//! Large hosts and large swarms: `make bench PARTS=scale`.
//!
//! ```text
//!   h1 manager ◄── sessions ──┐
//!   h2 worker  ◄── gossip ────┤ h4: this program plays all other nodes (`agents`, `sockets`, `crowd`)
//!   h3 worker  ◄── gossip ────┘
//! ```

mod agents;
mod crowd;
mod dense;
mod endpoint;
mod host;
mod simulation;
mod sockets;
mod swarm;
mod tunnels;

use anyhow::Result;
use clap::Parser;

#[derive(Parser)]
#[command(name = "bench scale", about = "Measures large hosts and swarms")]
enum Command {
    /// One host with many containers on an overlay network, each with a published port
    Dense(dense::Options),
    /// Three real daemons in a swarm whose other nodes this program plays
    Swarm(swarm::Options),
    /// Gossip of real agents with played nodes, without sockets and in simulated time
    Simulate(simulation::Options),
}

/// `args` begin with the word `scale`.
pub fn run(args: &[String]) -> Result<()> {
    match Command::parse_from(args) {
        Command::Dense(options) => dense::run(&options),
        Command::Swarm(options) => swarm::run(&options, args),
        Command::Simulate(options) => simulation::run(&options),
    }
}
