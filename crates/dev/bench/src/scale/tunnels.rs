//! The played nodes' tunnels, for `--anywhere`.
//!
//! Each played node has a real tunnel process with its own key and address, so a real node pays
//! for every handshake and keepalive. These processes know only the real nodes.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, Result};
use lab::Host;
use swarm::agent::Agent;
use swarm::anywhere::{DEFAULT_PORT, Member};
use tunnel::SwarmPeer;

use super::endpoint::{host_address, move_into_tunnel};
use crate::bare_tunnel::{BareTunnel, key};
use crate::sharing::wait;

pub struct Tunnels<'a> {
    /// The manager's address in the tunnel.
    pub manager: Ipv4Addr,
    all: Vec<BareTunnel>,
    /// One of the played nodes, for its directory.
    agent: &'a Agent,
}

impl<'a> Tunnels<'a> {
    /// Turns the switch on, and starts a tunnel for each agent.
    pub fn start(binary: &Path, manager: &Host, own: &Host, agents: &'a [Agent]) -> Result<Self> {
        // Played nodes do not say whether they are ready.
        let mut switch = manager.command(&binary.to_string_lossy());
        let output = switch
            .args(["swarm", "anywhere", "on", "--force"])
            .output()?;
        anyhow::ensure!(output.status.success(), "{}", output.stderr.escape_ascii());
        let agent = agents.first().context("no played nodes")?;
        let (played, real) = members(agent, agents.len() + 1)?;
        let mut all = Vec::new();
        for (node, member) in &played {
            let listen = (host_address(*node), DEFAULT_PORT).into();
            let mut tunnel = BareTunnel::start(binary, own, key(*node), member.address(), listen)?;
            tunnel.configure(&real)?;
            all.push(tunnel);
        }
        move_into_tunnel(played.iter().map(|(_, member)| member.address()).collect());
        let manager = real.first().context("no manager")?.address;
        Ok(Self {
            manager,
            all,
            agent,
        })
    }

    /// Tells all tunnels of the real worker that has joined.
    pub fn add_worker(&mut self) -> Result<()> {
        let (_, real) = members(self.agent, self.all.len() + 2)?;
        for tunnel in &mut self.all {
            tunnel.configure(&real)?;
        }
        Ok(())
    }
}

/// Played nodes with their numbers.
type Played = Vec<(usize, Member)>;

/// Waits until the directory has so many members. Returns the played and the real ones.
fn members(agent: &Agent, count: usize) -> Result<(Played, Vec<SwarmPeer>)> {
    let directory = agent.directory();
    wait(300, "all nodes are in the directory", || {
        Ok(directory.borrow().members.len() == count)
    })?;
    let mut played = Vec::new();
    let mut real = Vec::new();
    for member in directory.borrow().members.values() {
        if let Some(node) = member.name.strip_prefix("played") {
            played.push((node.parse()?, member.clone()));
            continue;
        }
        let endpoints = member.endpoints.iter();
        real.push(SwarmPeer {
            address: member.address(),
            public_key: member.key,
            endpoints: endpoints.map(|ip| (*ip, DEFAULT_PORT).into()).collect(),
            accepts_tcp: member.relay,
            relay_rank: member.relay.then_some(0),
        });
    }
    Ok((played, real))
}
