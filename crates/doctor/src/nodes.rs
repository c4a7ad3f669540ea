//! Checks the ports and the path MTU to each other node, all at once.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use api_client::optional;
use engine_types::pontoon::{MeshHost, MeshHostState};
use engine_types::swarm::Node;
use engine_types::system::Info;
use futures_util::future::join_all;
use path_probe::estimate_path_mtu;
use swarm_node::{Phase, Switch};

use crate::anywhere;
use crate::daemon::{check_swarm, check_warnings};
use crate::report::Report;
use crate::requests::{PATIENCE, connect, get, try_tunnels};

const CHECK: &str = "nodes";
const GOSSIP: u16 = 7946;
/// The path MTU that overlay networks assume, unless they have an MTU of their own.
const USUAL_MTU: u16 = 1500;

pub async fn check(report: &mut Report, host: &str) {
    let (info, nodes, tunnels, mesh, switch) = tokio::join!(
        get::<Info>(host, "/info"),
        get::<Vec<Node>>(host, "/nodes"),
        try_tunnels(host),
        get::<Vec<MeshHost>>(host, "/pontoon/mesh"),
        get::<Switch>(host, "/pontoon/anywhere"),
    );
    let swarm = match &info {
        Ok(info) => {
            check_warnings(report, info);
            &info.swarm
        }
        Err(error) => {
            return report.problem(
                CHECK,
                format!("{error:#}"),
                "name the daemon's socket with --host, or see its log",
            );
        }
    };
    check_swarm(report, swarm, nodes.as_ref().err());
    if let Ok(false) = get::<bool>(host, "/pontoon/encryption").await {
        let text = "encryption is off: a node with a public address would send in the clear (see pontoon swarm encryption)";
        report.otherwise_ok("encryption", text);
    }
    // A worker knows the managers, and the nodes that gossip reaches.
    let mut ports = BTreeMap::<IpAddr, Vec<u16>>::new();
    for manager in swarm.remote_managers.iter().flatten() {
        if manager.node_id != swarm.node_id
            && let Ok(address) = manager.addr.parse::<SocketAddr>()
        {
            ports.insert(address.ip(), vec![address.port(), GOSSIP]);
        }
    }
    for node in nodes
        .iter()
        .flatten()
        .filter(|node| node.id != swarm.node_id)
    {
        if node.status.state == "disconnected" {
            let name = &node.description.hostname;
            let advice =
                "start it before that node's away-grace is over, or its tasks are replaced";
            report.problem(CHECK, format!("the daemon of {name} is away"), advice);
        }
        // Its host may answer all the same, even as another node.
        if node.status.state == "down" {
            let text = format!(
                "the node {} ({}) is down",
                node.description.hostname, node.id
            );
            report.warning(
                CHECK,
                text,
                "start its daemon, or remove the node by this id if it is gone",
            );
        }
        if let Ok(address) = node.status.addr.parse::<IpAddr>()
            && !address.is_unspecified()
        {
            ports.entry(address).or_insert(vec![GOSSIP]);
        }
    }
    let switch = report.known("swarm", "pontoon swarm anywhere", optional(switch));
    match switch.unwrap_or_default().phase {
        Phase::Off => {}
        Phase::Standby => report.warning(
            "swarm",
            "pontoon swarm anywhere is in standby: traffic does not take the tunnel",
            "unless a change is under way, run pontoon swarm anywhere on or off",
        ),
        Phase::On => return anywhere::check(report, host, swarm).await,
    }
    if let Err(error) = &tunnels {
        report.warning(CHECK, format!("{error:#}"), "see the daemon's log");
    }
    for tunnel in tunnels.iter().flatten() {
        // It may be the address of a separate data path, where nothing else listens.
        if let Ok(address) = tunnel.address.parse() {
            ports.entry(address).or_default();
        }
        if !tunnel.answers {
            let advice = "open the swarm's data path port, 4789/udp by default, in both directions";
            report.problem(
                CHECK,
                format!(
                    "{} does not answer through the VXLAN tunnel",
                    tunnel.address
                ),
                advice,
            );
        }
    }
    let mesh = report
        .known(CHECK, "the mesh", optional(mesh))
        .unwrap_or_default();
    for other in &mesh {
        let name = &other.name;
        let advice = "open the mesh's port, 6783 by default, for TCP and UDP";
        match other.state {
            MeshHostState::Unreachable => {
                report.problem(CHECK, format!("{name} of the mesh is unreachable"), advice)
            }
            MeshHostState::Relayed => report.warning(
                CHECK,
                format!("{name} of the mesh is only reached through another host"),
                advice,
            ),
            MeshHostState::Direct => {
                if let Ok(endpoint) = other.endpoint.parse::<SocketAddr>() {
                    ports.entry(endpoint.ip()).or_default();
                }
            }
            MeshHostState::Own => {}
        }
    }
    let reached = mesh
        .iter()
        .filter(|other| matches!(other.state, MeshHostState::Direct | MeshHostState::Relayed));
    let try_gossip = async |other: &MeshHost| {
        let why = connect(SocketAddr::new(other.address.parse().ok()?, GOSSIP))
            .await
            .err()?;
        Some(format!(
            "{} of the mesh does not answer inside the tunnel: {why}",
            other.name
        ))
    };
    for text in join_all(reached.map(try_gossip))
        .await
        .into_iter()
        .flatten()
    {
        report.problem(CHECK, text, "start its daemon, and let its firewall accept 6783/tcp, 6784/udp and 7946 on the interface mesh0");
    }
    let addresses: Vec<IpAddr> = ports.keys().copied().collect();
    let count = addresses.len();
    let targets = ports
        .iter()
        .flat_map(|(ip, ports)| ports.iter().map(|port| SocketAddr::new(*ip, *port)));
    let attempt = async |to| Some((to, connect(to).await.err()?));
    let (failures, mtus) = tokio::join!(join_all(targets.map(attempt)), path_mtus(addresses));
    for (to, why) in failures.into_iter().flatten() {
        let protocols = if to.port() == GOSSIP {
            "TCP and UDP"
        } else {
            "TCP"
        };
        let advice = format!(
            "check that the node runs, and open port {} for {protocols}",
            to.port()
        );
        report.problem(CHECK, format!("cannot connect to {to}: {why}"), &advice);
    }
    for (address, mtu) in mtus {
        match mtu {
            None => report.warning(CHECK, format!("{address} does not answer pings: the path MTU is unknown"), "allow ICMP between the nodes"),
            Some(USUAL_MTU) => {}
            Some(mtu) => report.warning(
                CHECK,
                format!("the path MTU to {address} is about {mtu}"),
                &format!("TCP adapts by itself; for large UDP packets, create overlay networks with -o com.docker.network.driver.mtu={mtu}"),
            ),
        }
    }
    if count > 0 {
        report.otherwise_ok(
            CHECK,
            format!("all other nodes ({count}) answer, also to packets of {USUAL_MTU} bytes"),
        );
    }
}

/// Returns the path MTU to each address, or `None` for an address that does not answer pings.
pub async fn path_mtus(addresses: Vec<IpAddr>) -> Vec<(IpAddr, Option<u16>)> {
    let estimate = async |to| (to, estimate_path_mtu(to, USUAL_MTU, PATIENCE).await);
    join_all(addresses.into_iter().map(estimate)).await
}
