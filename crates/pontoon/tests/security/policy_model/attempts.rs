//! Sends packets of several kinds between containers, and finds out which of them arrive.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use netstate::run_in_netns;
use socket2::{Domain, Protocol, Socket, Type};

use super::packets::{self, ACK, FIN, RST, SYN};

const PORTS: [u16; 4] = [80, 81, 9000, 50051];
const CLOSED_PORT: u16 = 82;
/// The source of stray packets, which look like a server's replies.
const STRAY_PORT: u16 = 443;
/// The length of a datagram with three fragments.
const LONG: usize = 3000;
/// Payloads end with this marker, the number of the change, and the index of the attempt.
const MARKER: &[u8] = b"model";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Tcp,
    Udp,
    /// A long datagram, which gets a long reply.
    Fragments,
    ReversedFragments,
    /// A datagram whose answer is an ICMP error.
    ClosedPort,
    /// TCP segments of a connection that nobody has opened.
    StraySegment,
    /// An ICMP error about a datagram that nobody has sent.
    StrayError,
}

impl Kind {
    pub fn is_stray(self) -> bool {
        matches!(self, Self::StraySegment | Self::StrayError)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    pub from: usize,
    pub to: usize,
    /// 0 for IPv4, 1 for IPv6.
    pub family: usize,
    pub kind: Kind,
    pub port: u16,
}

/// Lists the attempts from one container to another.
pub fn between(from: usize, to: usize) -> Vec<Attempt> {
    let mut attempts = Vec::new();
    for (kind, ports) in [
        (Kind::Tcp, &PORTS[..]),
        (Kind::Udp, &PORTS),
        (Kind::Fragments, &[80, 50051]),
        (Kind::ReversedFragments, &[81, 9000]),
        (Kind::ClosedPort, &[CLOSED_PORT]),
        (Kind::StraySegment, &[80, 50051]),
        (Kind::StrayError, &[80]),
    ] {
        for &port in ports {
            attempts.extend([0, 1].map(|family| Attempt {
                from,
                to,
                family,
                kind,
                port,
            }));
        }
    }
    attempts
}

fn socket(domain: Domain, kind: Type, protocol: Option<Protocol>) -> Socket {
    Socket::new(domain, kind.nonblocking(), protocol).unwrap()
}

/// A container's sockets. They stay in the namespace that they were made in.
pub struct Sockets {
    pub addresses: [IpAddr; 2],
    netns: PathBuf,
    _tcp: [Socket; 4],
    udp: [UdpSocket; 4],
    /// Raw sockets, which also get the TCP and ICMP packets that the container's kernel rejects.
    captures: [Socket; 4],
    /// Raw sockets that send whole IP packets, by family.
    senders: [Socket; 2],
}

impl Sockets {
    pub fn open(netns: PathBuf, addresses: [IpAddr; 2]) -> Self {
        let bound = |kind, port| {
            let socket = socket(Domain::IPV6, kind, None);
            socket
                .bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())
                .unwrap();
            if kind == Type::STREAM {
                socket.listen(4096).unwrap();
            }
            socket
        };
        let raw = |domain, protocol| socket(domain, Type::RAW, Some(protocol));
        let open = || Self {
            addresses,
            netns: netns.clone(),
            _tcp: PORTS.map(|port| bound(Type::STREAM, port)),
            udp: PORTS.map(|port| bound(Type::DGRAM, port).into()),
            captures: [
                raw(Domain::IPV4, Protocol::TCP),
                raw(Domain::IPV6, Protocol::TCP),
                raw(Domain::IPV4, Protocol::ICMPV4),
                raw(Domain::IPV6, Protocol::ICMPV6),
            ],
            senders: [Domain::IPV4, Domain::IPV6].map(|domain| raw(domain, Protocol::from(255))),
        };
        run_in_netns(&netns, open).unwrap()
    }

    /// Makes an attempt from the current namespace, and returns the socket for its answer. Errors
    /// of sending are ignored: the filter's drop can cause one.
    fn start(&self, attempt: &Attempt, to: SocketAddr, tag: &[u8]) -> Option<Socket> {
        let send_raw = |packet: &[u8]| {
            let to = SocketAddr::new(to.ip(), 0).into();
            let _ = self.senders[attempt.family].send_to(packet, &to);
        };
        let connect = |kind| {
            let socket = socket(Domain::for_address(to), kind, None);
            let _ = socket.connect(&to.into());
            socket
        };
        let send = |data: &[u8]| {
            let socket = connect(Type::DGRAM);
            let _ = socket.send(data);
            socket
        };
        let stray = SocketAddr::new(self.addresses[attempt.family], STRAY_PORT);
        let long = tag.repeat(LONG / tag.len());
        match attempt.kind {
            Kind::Tcp => Some(connect(Type::STREAM)),
            Kind::Udp | Kind::ClosedPort => Some(send(tag)),
            Kind::Fragments => Some(send(&long)),
            Kind::ReversedFragments => {
                let socket = connect(Type::DGRAM);
                let from = socket.local_addr().unwrap().as_socket().unwrap();
                for fragment in packets::fragments(from, to, from.port(), &long)
                    .iter()
                    .rev()
                {
                    send_raw(fragment);
                }
                Some(socket)
            }
            Kind::StraySegment => {
                for flags in [ACK, SYN | ACK, FIN | ACK, RST | ACK] {
                    send_raw(&packets::segment(stray, to, flags, tag));
                }
                None
            }
            Kind::StrayError => {
                send_raw(&packets::port_unreachable(stray, to, tag));
                None
            }
        }
    }

    /// Returns the packets that have arrived, and echoes the datagrams among them.
    fn receive(&self) -> Vec<Vec<u8>> {
        let mut buffer = [0; LONG];
        let mut received = Vec::new();
        for socket in &self.udp {
            while let Ok((len, from)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(&buffer[..len], from);
                received.push(buffer[..len].to_vec());
            }
        }
        for mut socket in &self.captures {
            while let Ok(len) = socket.read(&mut buffer) {
                received.push(buffer[..len].to_vec());
            }
        }
        received
    }
}

fn is_answered(kind: Kind, mut socket: Socket) -> bool {
    if kind == Kind::Tcp {
        return socket.peer_addr().is_ok();
    }
    match socket.read(&mut [0]) {
        Ok(len) => len > 0,
        Err(error) => kind == Kind::ClosedPort && error.kind() == ErrorKind::ConnectionRefused,
    }
}

#[derive(Default)]
pub struct Outcome {
    pub arrived: BTreeSet<Attempt>,
    /// Attempts that were answered, and stray packets that have arrived.
    pub succeeded: BTreeSet<Attempt>,
}

/// Makes each attempt once. Late packets from before this `change` are ignored.
pub fn send(all: &[&Sockets], attempts: &[Attempt], change: u8) -> Outcome {
    let prefix = [MARKER, &[change]].concat();
    let mut waiting = Vec::new();
    for (number, from) in all.iter().enumerate() {
        let own = (0u16..)
            .zip(attempts)
            .filter(|(_, attempt)| attempt.from == number);
        let started = own.filter_map(|(index, attempt)| {
            let to = SocketAddr::new(all[attempt.to].addresses[attempt.family], attempt.port);
            let tag = [&prefix[..], &index.to_be_bytes()].concat();
            Some((*attempt, from.start(attempt, to, &tag)?))
        });
        run_in_netns(&from.netns, || waiting.extend(started)).unwrap();
    }
    std::thread::sleep(Duration::from_millis(150));
    let mut outcome = Outcome::default();
    for (number, sockets) in all.iter().enumerate() {
        for packet in sockets.receive() {
            let (rest, index) = packet.split_last_chunk().unwrap();
            if !rest.ends_with(&prefix) {
                continue;
            }
            let attempt = attempts[usize::from(u16::from_be_bytes(*index))];
            // The sender may find its own packet in an ICMP error.
            if attempt.to == number {
                outcome.arrived.insert(attempt);
            }
        }
    }
    let stray = outcome
        .arrived
        .iter()
        .filter(|attempt| attempt.kind.is_stray());
    outcome.succeeded.extend(stray);
    std::thread::sleep(Duration::from_millis(100));
    for (attempt, socket) in waiting {
        if is_answered(attempt.kind, socket) {
            outcome.arrived.insert(attempt);
            outcome.succeeded.insert(attempt);
        }
    }
    outcome
}
