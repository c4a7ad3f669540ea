//! Sockets that keep other programs off published ports.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use socket2::{Domain, Protocol, Socket, Type};

/// Docker's default if the kernel does not tell its own.
const EPHEMERAL: RangeInclusive<u16> = 49153..=65535;
/// The largest number of consecutive ports for which sockets are kept.
pub(super) const MAX_SOCKETS: u16 = 64;
const SCTP: i32 = 132;

/// Binds each port of a range. For a long range, returns no sockets. The error has the port that failed.
pub(crate) fn open_all(
    protocol: &str,
    ip: IpAddr,
    first: u16,
    last: u16,
) -> Result<Vec<Socket>, (u16, std::io::Error)> {
    let mut held = Vec::new();
    for port in first..=last {
        match open(protocol, SocketAddr::new(ip, port)) {
            Ok(socket) if last - first < MAX_SOCKETS => held.push(socket),
            Ok(_) => {}
            Err(error) if protocol == "sctp" && is_unsupported(&error) => {
                tracing::debug!(%ip, first, last, "the kernel has no SCTP sockets: host ports are not reserved");
                break;
            }
            Err(error) => return Err((port, error)),
        }
    }
    Ok(held)
}

fn open(protocol: &str, address: SocketAddr) -> std::io::Result<Socket> {
    let (kind, protocol) = match protocol {
        "udp" => (Type::DGRAM, Protocol::UDP),
        "sctp" => (Type::STREAM, Protocol::from(SCTP)),
        _ => (Type::STREAM, Protocol::TCP),
    };
    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    if kind == Type::STREAM {
        // Former connections that have yet to time out are ignored. Another listener still makes `bind` fail.
        socket.set_reuse_address(true)?;
    }
    socket.bind(&address.into())?;
    if kind == Type::STREAM {
        socket.listen(1)?;
    }
    Ok(socket)
}

/// Whether the host has IPv6.
pub(crate) fn has_ipv6() -> bool {
    std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

pub(super) fn ephemeral_range() -> RangeInclusive<u16> {
    let read = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range");
    let parsed = read.ok().and_then(|text| {
        let (first, last) = text.split_once('\t')?;
        Some(first.trim().parse().ok()?..=last.trim().parse().ok()?)
    });
    parsed.filter(|r| r.start() < r.end()).unwrap_or(EPHEMERAL)
}

/// The ports that the host keeps for its own servers.
pub(super) fn reserved_ports() -> Vec<RangeInclusive<u16>> {
    let read = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports");
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let list = read.unwrap_or_default();
    list.trim().split(',').filter_map(range).collect()
}

/// EPROTONOSUPPORT and ESOCKTNOSUPPORT
fn is_unsupported(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(93 | 94))
}

/// Writes an error as Go does: `address already in use` instead of `Address already in use (os error 98)`.
pub(super) fn error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text
        .split_once(" (os error")
        .map_or(text.as_str(), |(t, _)| t);
    text.to_lowercase()
}
