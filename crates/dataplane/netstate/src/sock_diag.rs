//! Lists the connected sockets of a namespace with the side that opened each, and aborts some (linux/inet_diag.h).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;

use crate::netlink::wire::{self, Msg, attr};
use crate::netlink::{Nack, Protocol, Socket};

pub const TCP: u8 = 6;
pub const UDP: u8 = 17;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
/// The size of `struct inet_diag_msg`.
const HEADER: usize = 72;
/// The attribute with `struct tcp_info`.
const INFO: u16 = 2;
const MARK: u16 = 15;
/// The `struct inet_diag_sockid` of a dump.
const ANY: [u8; 48] = [0; 48];

// Offsets in `struct tcp_info`.
const OPTIONS: usize = 5;
const BYTES_ACKED: usize = 120;
const NOTSENT_BYTES: usize = 144;
const BYTES_SENT: usize = 200;
const BYTES_RETRANS: usize = 208;

// The states of sockets. A UDP socket without a peer is in `CLOSE`.
const ESTABLISHED: u8 = 1;
const SYN_SENT: u8 = 2;
const SYN_RECV: u8 = 3;
const FIN_WAIT1: u8 = 4;
const FIN_WAIT2: u8 = 5;
const TIME_WAIT: u8 = 6;
const CLOSE: u8 = 7;
const CLOSE_WAIT: u8 = 8;
const LAST_ACK: u8 = 9;
const LISTEN: u8 = 10;
const CLOSING: u8 = 11;

/// The two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ends {
    pub protocol: u8,
    pub own: SocketAddr,
    pub peer: SocketAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// The peer has opened the connection.
    pub is_server: bool,
    pub is_answered: bool,
    /// The socket has a firewall mark.
    pub is_marked: bool,
}

pub type OpenConnections = BTreeMap<Ends, Role>;

struct Entry {
    ends: Ends,
    state: u8,
    is_marked: bool,
    /// The bytes that the peer has not acknowledged.
    queued: u32,
    /// Whether it was accepted, if its counters show that.
    is_accepted: Option<bool>,
}

/// Returns the TCP connections and the connected UDP sockets in the namespace of `socket`.
pub fn connections(socket: &mut Socket) -> Result<OpenConnections, Nack> {
    let mut entries = Vec::new();
    for protocol in [TCP, UDP] {
        for family in [libc::AF_INET, libc::AF_INET6] {
            let states: u32 = ((2 << CLOSING) - 1) & !(1 << TIME_WAIT);
            let replies =
                match socket.dump(request(SOCK_DIAG_BY_FAMILY, family, protocol, states, &ANY)) {
                    // Some kernels lack `udp_diag`.
                    Err(nack) if nack.errno == Errno::NOENT && protocol == UDP => continue,
                    replies => replies?,
                };
            entries.extend(replies.iter().filter_map(|(_, body)| parse(protocol, body)));
        }
    }
    let listeners = entries.extract_if(.., |entry| matches!(entry.state, LISTEN | CLOSE));
    let listeners: BTreeSet<_> = listeners
        .map(|entry| (entry.ends.protocol, entry.ends.own))
        .collect();
    let has_listener = |Ends { protocol, own, .. }| {
        let addresses = [
            own.ip(),
            Ipv4Addr::UNSPECIFIED.into(),
            Ipv6Addr::UNSPECIFIED.into(),
        ];
        addresses
            .iter()
            .any(|ip| listeners.contains(&(protocol, SocketAddr::new(*ip, own.port()))))
    };
    let role = |entry: &Entry| Role {
        is_server: entry
            .is_accepted
            .unwrap_or_else(|| has_listener(entry.ends)),
        is_answered: entry.ends.protocol == TCP && entry.state != SYN_SENT,
        is_marked: entry.is_marked,
    };
    Ok(entries
        .iter()
        .map(|entry| (entry.ends, role(entry)))
        .collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Clients {
    None,
    Connected,
    /// A client has not acknowledged all that the server has sent. If that was lost, only the server can repeat it.
    InFlight,
}

/// Looks at the TCP connections to listening ports in the calling thread's namespace.
pub fn tcp_clients() -> io::Result<Clients> {
    // In these states, a request or its answer may still be on the way.
    let open = [
        SYN_RECV,
        ESTABLISHED,
        FIN_WAIT1,
        CLOSE_WAIT,
        LAST_ACK,
        CLOSING,
    ];
    let states = open.iter().fold(1 << LISTEN, |all, state| all | 1 << state);
    let mut socket = Socket::open(Protocol::SockDiag)?;
    let mut entries = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let replies = socket.dump(request(SOCK_DIAG_BY_FAMILY, family, TCP, states, &ANY));
        let replies = replies.map_err(|nack| nack.errno)?;
        entries.extend(replies.iter().filter_map(|(_, body)| parse(TCP, body)));
    }
    let listeners = entries.extract_if(.., |entry| entry.state == LISTEN);
    let ports = BTreeSet::from_iter(listeners.map(|entry| entry.ends.own.port()));
    entries.retain(|entry| ports.contains(&entry.ends.own.port()));
    if entries
        .iter()
        .any(|entry| entry.state == SYN_RECV || entry.queued > 0)
    {
        return Ok(Clients::InFlight);
    }
    Ok(if entries.is_empty() {
        Clients::None
    } else {
        Clients::Connected
    })
}

/// Aborts the TCP connections that still expect data from these peers. Their owners get `ECONNABORTED`.
pub fn abort(socket: &mut Socket, peers: &BTreeSet<IpAddr>) -> io::Result<()> {
    let states = 1 << ESTABLISHED | 1 << SYN_SENT | 1 << FIN_WAIT1 | 1 << FIN_WAIT2;
    let mut aborts = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let listed = socket.dump(request(SOCK_DIAG_BY_FAMILY, family, TCP, states, &ANY));
        for (_, body) in listed.map_err(|nack| nack.errno)? {
            if parse(TCP, &body).is_some_and(|entry| peers.contains(&entry.ends.peer.ip())) {
                aborts.push(request(
                    SOCK_DESTROY,
                    family,
                    TCP,
                    states,
                    &body[4..][..ANY.len()],
                ));
            }
        }
    }
    // The other errors mean that a connection has ended meanwhile.
    let mut errors = socket.batch(aborts).into_iter().filter_map(Result::err);
    if errors.any(|nack| nack.errno == Errno::OPNOTSUPP) {
        return Err(io::Error::other(
            "this kernel lacks CONFIG_INET_DIAG_DESTROY",
        ));
    }
    Ok(())
}

fn request(kind: u16, family: i32, protocol: u8, states: u32, id: &[u8]) -> Msg {
    let head = [family as u8, protocol, 1 << (INFO - 1), 0];
    Msg::new(kind, 0, &[&head, &states.to_ne_bytes(), id].concat())
}

fn parse(protocol: u8, body: &[u8]) -> Option<Entry> {
    let (header, attributes) = body.split_first_chunk::<HEADER>()?;
    let len = if i32::from(header[0]) == libc::AF_INET {
        4
    } else {
        16
    };
    let end = |port: usize, address: usize| {
        let ip = wire::ip(&header[address..][..len])?.to_canonical();
        Some(SocketAddr::new(
            ip,
            u16::from_be_bytes([header[port], header[port + 1]]),
        ))
    };
    let state = header[1];
    let queued = wire::u32_at(header, 60)?;
    let is_accepted = match state {
        SYN_SENT => Some(false),
        SYN_RECV => Some(true),
        ESTABLISHED | FIN_WAIT2 | CLOSE_WAIT => {
            attr(attributes, INFO).and_then(|info| is_accepted(info, state, queued))
        }
        _ => None,
    };
    let ends = Ends {
        protocol,
        own: end(4, 8)?,
        peer: end(6, 24)?,
    };
    Some(Entry {
        ends,
        state,
        queued,
        is_marked: attr(attributes, MARK).is_some_and(|mark| mark != [0; 4]),
        is_accepted,
    })
}

/// Reads from `struct tcp_info` whether a socket was accepted. Its listener may be closed by now,
/// and a client may share a listener's port. But only a client counts its SYN as an acknowledged byte.
fn is_accepted(info: &[u8], state: u8, queued: u32) -> Option<bool> {
    const FAST_OPEN: u8 = 32;
    let counter = |at: usize| {
        Some(i128::from(u64::from_ne_bytes(
            *info.get(at..)?.first_chunk()?,
        )))
    };
    let acknowledged = counter(BYTES_ACKED)? - i128::from(state == FIN_WAIT2);
    let in_flight = i128::from(queued) - i128::from(wire::u32_at(info, NOTSENT_BYTES)?);
    let sent_once = counter(BYTES_SENT)? - counter(BYTES_RETRANS)?;
    match acknowledged + in_flight - sent_once {
        _ if info.get(OPTIONS)? & FAST_OPEN != 0 => None,
        0 => Some(true),
        // The kernel reads the queue's length a moment before the counters.
        1 if queued == 0 => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn clients_are_connections_to_a_listening_port() {
        let test = || {
            let up = std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()?;
            assert!(up.success());
            let listener = TcpListener::bind("127.0.0.1:0")?;
            assert_eq!(tcp_clients()?, Clients::None);
            let _client = TcpStream::connect(listener.local_addr()?)?;
            let (mut server, _) = listener.accept()?;
            assert_eq!(tcp_clients()?, Clients::Connected);
            server.set_nonblocking(true)?;
            while server.write(&[0; 1 << 16]).is_ok() {}
            assert_eq!(tcp_clients()?, Clients::InFlight);
            drop(listener);
            assert_eq!(tcp_clients()?, Clients::None);
            Ok(())
        };
        crate::netns::within_new(test).unwrap();
    }

    #[test]
    fn the_server_is_known_after_its_listener_has_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        drop(listener);
        server.write_all(b"hello").unwrap();
        client.read_exact(&mut [0; 5]).unwrap();
        client.write_all(b"thanks").unwrap();
        server.read_exact(&mut [0; 6]).unwrap();

        let found = connections(&mut Socket::open(Protocol::SockDiag).unwrap()).unwrap();
        for (stream, is_server) in [(client, false), (server, true)] {
            let ends = Ends {
                protocol: TCP,
                own: stream.local_addr().unwrap(),
                peer: stream.peer_addr().unwrap(),
            };
            assert_eq!(
                found[&ends],
                Role {
                    is_server,
                    is_answered: true,
                    is_marked: false
                }
            );
        }
    }
}
