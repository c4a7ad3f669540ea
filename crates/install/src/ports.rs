//! Finds out which of this host's ports another host reaches, and how to open the others.
//!
//! A raw socket gets a copy of each packet that the firewall has let in. So it does not matter whether a daemon has the port.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

use crate::protocol::{Closed, Port, Probe};
use crate::run::run;

const ROUNDS: u32 = 15;
const ROUND: Duration = Duration::from_millis(200);

fn open(peer: IpAddr, kind: Type, protocol: Option<Protocol>) -> io::Result<Socket> {
    let domain = Domain::for_address((peer, 0).into());
    Socket::new(domain, kind.nonblocking(), protocol)
}

/// Returns the address from which this host sends to `peer`.
pub fn address_towards(peer: IpAddr) -> io::Result<Option<IpAddr>> {
    let socket = open(peer, Type::DGRAM, None)?;
    socket.connect(&SocketAddr::new(peer, 1).into())?;
    Ok(socket.local_addr()?.as_socket().map(|own| own.ip()))
}

/// Sends to the peer's ports for three seconds, while the peer does the same.
pub fn probe(probe: &Probe) -> io::Result<Closed> {
    let tcp = open(probe.peer, Type::RAW, Some(Protocol::TCP))?;
    let udp = open(probe.peer, Type::RAW, Some(Protocol::UDP))?;
    for socket in [&tcp, &udp] {
        socket.bind_device(probe.tunnel.as_ref().map(String::as_bytes))?;
    }
    if !probe.may_be_behind_nat {
        for socket in [&tcp, &udp] {
            socket.connect(&SocketAddr::new(probe.peer, 0).into())?;
        }
    }
    let mut closed = BTreeSet::from_iter(probe.own_ports.iter().copied());
    for _ in 0..ROUNDS {
        for port in &probe.peer_ports {
            // Only the other side can tell what has arrived.
            let _ = knock(probe.peer, *port);
        }
        let begin = Instant::now();
        while begin.elapsed() < ROUND {
            let arrived = [
                next_port(&tcp, probe.peer).map(Port::Tcp),
                next_port(&udp, probe.peer).map(Port::Udp),
            ];
            closed.retain(|port| !arrived.contains(&Some(*port)));
            if arrived == [None, None] {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }
    Ok(Closed {
        commands: firewall_commands(&closed, probe),
        ports: closed,
    })
}

fn knock(peer: IpAddr, port: Port) -> io::Result<()> {
    match port {
        Port::Tcp(number) => {
            open(peer, Type::STREAM, None)?.connect(&SocketAddr::new(peer, number).into())
        }
        Port::Udp(number) => open(peer, Type::DGRAM, None)?
            .send_to(&[], &SocketAddr::new(peer, number).into())
            .map(drop),
    }
}

/// Returns the destination port of a raw socket's next packet. Only those of IPv4 come with their IP header.
fn next_port(mut socket: &Socket, peer: IpAddr) -> Option<u16> {
    let mut packet = [0; 64];
    let length = socket.read(&mut packet).ok()?;
    let header = if peer.is_ipv4() {
        usize::from(packet[0] & 15) * 4
    } else {
        0
    };
    let port = packet[..length].get(header + 2..)?.first_chunk()?;
    Some(u16::from_be_bytes(*port))
}

fn firewall_commands(ports: &BTreeSet<Port>, probe: &Probe) -> Vec<String> {
    let ports = ports.iter().map(Port::to_string);
    let peer = probe.peer;
    if run("ufw", &["status"]).is_ok_and(|status| status.starts_with("Status: active")) {
        let from = match &probe.tunnel {
            Some(interface) => format!("in on {interface}"),
            None if probe.may_be_behind_nat => "from any".into(),
            None => format!("from {peer}"),
        };
        return ports
            .map(|port| {
                format!(
                    "ufw allow {from} to any port {}",
                    port.replace('/', " proto ")
                )
            })
            .collect();
    }
    if run("firewall-cmd", &["--state"]).is_err() {
        return Vec::new();
    }
    let source = match peer {
        _ if probe.tunnel.is_some() => " family=ipv4 destination address=240.67.0.0/16".into(),
        _ if probe.may_be_behind_nat => String::new(),
        IpAddr::V4(_) => format!(" family=ipv4 source address={peer}"),
        IpAddr::V6(_) => format!(" family=ipv6 source address={peer}"),
    };
    let commands = ports.map(|port| {
        let port = port.replace('/', " protocol=");
        format!("firewall-cmd --permanent --add-rich-rule='rule{source} port port={port} accept'")
    });
    commands.chain(["firewall-cmd --reload".into()]).collect()
}
