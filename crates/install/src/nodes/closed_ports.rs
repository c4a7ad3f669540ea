//! Names all ports that are closed between a new node and the manager. A failure shows only the first one.

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use engine_types::swarm::ClusterInfo;
use serde_json::from_value;
use swarm_node::Phase;
use tokio::task::spawn_blocking;

use super::logins::THIS_HOST;
use super::manager::Manager;
use super::remote::Remote;
use super::terminal::report;
use crate::protocol::{Closed, Port, Probe, Request};

const MANAGERS: Port = Port::Tcp(2377);

pub async fn name(manager: &Manager, remote: &mut Remote, is_manager: bool) {
    if let Err(error) = try_ports(manager, remote, is_manager).await {
        report(
            &remote.name,
            &format!("warning: cannot try the swarm's ports: {error:#}"),
        );
    }
}

async fn try_ports(manager: &Manager, remote: &mut Remote, is_manager: bool) -> Result<()> {
    let switch = manager.anywhere().await?;
    let swarm: ClusterInfo = manager.get("/swarm").await?;
    let is_anywhere = switch.phase == Phase::On;
    let of_manager = if is_anywhere {
        vec![MANAGERS, Port::Udp(switch.port), Port::Tcp(switch.tcp_port)]
    } else {
        let data_path = match u16::try_from(swarm.data_path_port) {
            Ok(0) | Err(_) => 4789,
            Ok(port) => port,
        };
        vec![
            MANAGERS,
            Port::Tcp(7946),
            Port::Udp(7946),
            Port::Udp(data_path),
            Port::Udp(4500),
        ]
    };
    let mut of_node = of_manager.clone();
    if !is_manager {
        of_node.retain(|port| !is_anywhere && *port != MANAGERS);
    }

    let manager_ip: IpAddr = manager.membership().await?.node_addr.parse()?;
    let node_ip = from_value(remote.ask(Request::AddressTowards(manager_ip)).await?)?;
    let probe = |peer, own_ports: &[Port], peer_ports: &[Port]| Probe {
        peer,
        tunnel: None,
        may_be_behind_nat: is_anywhere,
        own_ports: own_ports.into(),
        peer_ports: peer_ports.into(),
    };
    let at_node = probe(manager_ip, &of_node, &of_manager);
    let at_manager = probe(node_ip, &of_manager, &of_node);
    match manager {
        Manager::Ssh(manager) => {
            let mut manager = manager.lock().await;
            // Both replies have to be read, also if one is a failure.
            let (first, second) = tokio::join!(
                probe_on(remote, at_node),
                probe_on(&mut manager, at_manager)
            );
            first.and(second).map(drop)
        }
        Manager::Socket(host) => {
            ensure!(
                host.starts_with("unix://"),
                "name the manager with -H ssh://"
            );
            let here = spawn_blocking(move || crate::ports::probe(&at_manager));
            // Without root, the manager has sent nothing, and the node's result means nothing.
            let there = remote.ask(Request::Probe(at_node)).await?;
            say(
                THIS_HOST,
                node_ip,
                &here.await?.context("run this as root")?,
            );
            say(&remote.name, manager_ip, &from_value(there)?);
            Ok(())
        }
    }
}

/// Returns whether all ports are open.
pub async fn probe_on(remote: &mut Remote, probe: Probe) -> Result<bool> {
    let peer = probe.peer;
    let closed: Closed = from_value(remote.ask(Request::Probe(probe)).await?)?;
    say(&remote.name, peer, &closed);
    Ok(closed.ports.is_empty())
}

fn say(host: &str, peer: IpAddr, closed: &Closed) {
    if closed.ports.is_empty() {
        return;
    }
    let ports = Vec::from_iter(closed.ports.iter().map(Port::to_string)).join(", ");
    report(
        host,
        &format!(
            "nothing arrives from {peer} at {ports}: open them to all nodes, also at the provider"
        ),
    );
    for command in &closed.commands {
        report(host, &format!("  {command}"));
    }
}
