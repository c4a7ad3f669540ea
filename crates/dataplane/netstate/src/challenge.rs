//! Makes the clients of lost TCP connections send a packet, to which whoever gets it answers with a reset.
//!
//! A reset of our own would need the sequence numbers. But a client answers any SYN-ACK on an open connection with a challenge ACK
//! (RFC 5961), and conntrack lets a SYN-ACK pass whatever its numbers are.

use std::io;
use std::net::{IpAddr, SocketAddr};

use etherparse::PacketBuilder;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto};

use crate::namespaces::Namespace;
use crate::netns::within;

/// The most connections to challenge at once that may be closed already. A packet to each recent client of a busy task would look like a scan.
pub const MAX_DOUBTFUL: usize = 1000;
const TTL: u8 = 64;

/// Each connection is a client, and the server that it has connected to.
pub fn challenge(
    namespace: &Namespace,
    connections: &[(SocketAddr, SocketAddr)],
) -> io::Result<()> {
    for (family, v6) in [(AddressFamily::INET, false), (AddressFamily::INET6, true)] {
        let of_family = Vec::from_iter(
            connections
                .iter()
                .filter(|(client, _)| client.is_ipv6() == v6),
        );
        if of_family.is_empty() {
            continue;
        }
        let open = || {
            rustix::net::socket_with(
                family,
                SocketType::RAW,
                SocketFlags::CLOEXEC,
                Some(ipproto::RAW),
            )
        };
        let socket = within(namespace.fd(), open)??;
        for (client, server) in of_family {
            let to = SocketAddr::new(client.ip(), 0);
            if let Some(packet) = syn_ack(*server, *client) {
                // A client that misses this gets its reset when it next sends.
                let _ = rustix::net::sendto(&socket, &packet, SendFlags::DONTWAIT, &to);
            }
        }
    }
    Ok(())
}

/// Returns `None` for addresses of different families.
fn syn_ack(from: SocketAddr, to: SocketAddr) -> Option<Vec<u8>> {
    let ip = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => PacketBuilder::ipv4(from.octets(), to.octets(), TTL),
        (IpAddr::V6(from), IpAddr::V6(to)) => PacketBuilder::ipv6(from.octets(), to.octets(), TTL),
        _ => return None,
    };
    let mut packet = Vec::new();
    let tcp = ip.tcp(from.port(), to.port(), 0, 0).syn().ack(0);
    tcp.write_to_vec(&mut packet, &[]).ok()?;
    Some(packet)
}
