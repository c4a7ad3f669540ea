//! Checks the ports and the path MTU to each other node, all at once.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::Result;
use engine_types::pontoon::{MeshHost, MeshHostState, Tunnel};
use futures_util::future::join_all;
use path_probe::icmp::{self, Answer};
use rustix::net::sockopt;
use serde::de::DeserializeOwned;
use serde_json::Value;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;

use super::daemon::check_swarm;
use super::report::Report;

const CHECK: &str = "nodes";
const PATIENCE: Duration = Duration::from_millis(1200);
const GOSSIP: u16 = 7946;
/// The path MTU that overlay networks assume, unless they have an MTU of their own.
const USUAL_MTU: usize = 1500;

pub async fn get<T: DeserializeOwned>(host: &str, path: &str) -> Result<T> {
    Ok(serde_json::from_slice(
        &api_client::ask(host, "GET", path, Duration::from_secs(2)).await?,
    )?)
}

pub async fn check(report: &mut Report, host: &str) {
    let (info, nodes, tunnels, mesh) = tokio::join!(
        get::<Value>(host, "/info"),
        get::<Vec<Value>>(host, "/nodes"),
        get::<Vec<Tunnel>>(host, "/pontoon/tunnels"),
        get::<Vec<MeshHost>>(host, "/pontoon/mesh"),
    );
    let swarm = match &info {
        Ok(info) => &info["Swarm"],
        Err(error) => {
            return report.problem(
                CHECK,
                format!("{error:#}"),
                "name the daemon's socket with --host, or see its log",
            );
        }
    };
    check_swarm(report, swarm, nodes.as_ref().err());
    // A worker knows the managers, and the nodes that gossip reaches.
    let mut ports = BTreeMap::<IpAddr, Vec<u16>>::new();
    let is_other = |id: &Value| *id != swarm["NodeID"];
    for manager in swarm["RemoteManagers"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|m| is_other(&m["NodeID"]))
    {
        if let Some(Ok(address)) = manager["Addr"].as_str().map(str::parse::<SocketAddr>) {
            ports.insert(address.ip(), vec![address.port(), GOSSIP]);
        }
    }
    for node in nodes.iter().flatten().filter(|node| is_other(&node["ID"])) {
        let address = node["Status"]["Addr"]
            .as_str()
            .and_then(|text| text.parse::<IpAddr>().ok());
        if let Some(address) = address.filter(|address| !address.is_unspecified()) {
            ports.entry(address).or_insert(vec![GOSSIP]);
        }
    }
    for tunnel in tunnels.iter().flatten() {
        // It may be the address of a separate data path, where nothing else listens.
        ports.extend(
            tunnel
                .address
                .parse()
                .ok()
                .filter(|a| !ports.contains_key(a))
                .map(|a| (a, Vec::new())),
        );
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
    let mesh = mesh.unwrap_or_default();
    for other in &mesh {
        let (name, advice) = (
            &other.name,
            "open the mesh's port, 6783 by default, for TCP and UDP",
        );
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
    let addresses: Vec<IpAddr> = ports.keys().copied().collect();
    let count = addresses.len();
    let mtus = tokio::task::spawn_blocking(move || path_mtus(&addresses));
    let targets = ports
        .iter()
        .flat_map(|(ip, ports)| ports.iter().map(|port| SocketAddr::new(*ip, *port)));
    let connect =
        async |to: SocketAddr| match tokio::time::timeout(PATIENCE, TcpStream::connect(to)).await {
            Ok(connected) => Some((to, connected.err()?.to_string())),
            Err(_) => Some((to, "no answer".into())),
        };
    for (to, why) in join_all(targets.map(connect)).await.into_iter().flatten() {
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
    for (address, mtu) in mtus.await.unwrap_or_default() {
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

/// Sends pings of many sizes that must not be fragmented. Returns the largest that each address answers.
pub fn path_mtus(addresses: &[IpAddr]) -> Vec<(IpAddr, Option<usize>)> {
    let id = std::process::id() as u16;
    let send = |to: &IpAddr| {
        let (v6, to) = (to.is_ipv6(), SocketAddr::new(*to, 0));
        let protocol = if v6 {
            Protocol::ICMPV6
        } else {
            Protocol::ICMPV4
        };
        let socket = Socket::new(Domain::for_address(to), Type::RAW, Some(protocol))?;
        if v6 {
            sockopt::set_ipv6_mtu_discover(&socket, sockopt::Ipv6PathMtuDiscovery::PROBE)?;
        } else {
            sockopt::set_ip_mtu_discover(&socket, sockopt::Ipv4PathMtuDiscovery::PROBE)?;
        }
        socket.connect(&to.into())?;
        socket.set_nonblocking(true)?;
        for size in (1200..=USUAL_MTU).rev().step_by(10).chain([576]) {
            // It fails if the link is too narrow, which is an answer too.
            let _ = socket.send(&icmp::echo_request(
                v6,
                id,
                size as u16,
                size - if v6 { 40 } else { 20 },
            ));
        }
        io::Result::Ok(socket)
    };
    let mut found: Vec<_> = addresses
        .iter()
        .map(|to| (*to, send(to).ok(), None))
        .collect();
    let (begin, mut packet) = (Instant::now(), [0; 2048]);
    while begin.elapsed() < PATIENCE && found.iter().any(|(.., mtu)| *mtu != Some(USUAL_MTU)) {
        std::thread::sleep(PATIENCE / 50);
        for (address, socket, mtu) in &mut found {
            let answers = std::iter::from_fn(|| {
                let length = socket.as_mut()?.read(&mut packet).ok()?;
                Some(icmp::parse_answer(address.is_ipv6(), &packet[..length]))
            });
            for answer in answers.take(64) {
                if let Some(Answer::Reply { id: of, sequence }) = answer
                    && of == id
                {
                    *mtu = (*mtu).max(Some(sequence.into()));
                }
            }
        }
    }
    found
        .into_iter()
        .map(|(address, _, mtu)| (address, mtu))
        .collect()
}
