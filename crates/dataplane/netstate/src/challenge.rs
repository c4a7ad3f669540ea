//! Makes the clients of lost TCP connections send a packet, to which whoever gets it answers with a reset.
//!
//! A reset of our own would need the sequence numbers. But a client answers any SYN-ACK on an open connection with a challenge ACK
//! (RFC 5961), and conntrack lets a SYN-ACK pass whatever its numbers are.

use std::io;
use std::net::SocketAddr;

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto};

use crate::announcement::checksum;
use crate::namespaces::Namespace;
use crate::netlink::wire::ip_bytes;
use crate::netns::within;
use crate::sock_diag::TCP;

/// The most connections to challenge at once that may be closed already. A packet to each recent client of a busy task would look like a scan.
pub const MAX_DOUBTFUL: usize = 1000;
const TTL: u8 = 64;
const TCP_HEADER: u8 = 20;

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
            // A client that misses this gets its reset when it next sends.
            let _ = rustix::net::sendto(
                &socket,
                &syn_ack(*server, *client),
                SendFlags::DONTWAIT,
                &to,
            );
        }
    }
    Ok(())
}

fn syn_ack(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let addresses = [ip_bytes(from.ip()), ip_bytes(to.ip())].concat();
    let mut tcp = [0; TCP_HEADER as usize];
    tcp[..2].copy_from_slice(&from.port().to_be_bytes());
    tcp[2..4].copy_from_slice(&to.port().to_be_bytes());
    // The header's length, and the flags.
    tcp[12..14].copy_from_slice(&[0x50, 0x12]);
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, TCP_HEADER], &tcp].concat());
    tcp[16..18].copy_from_slice(&sum);
    // The kernel fills in the length and the checksum of IPv4.
    let ip: &[u8] = if to.is_ipv6() {
        &[0x60, 0, 0, 0, 0, TCP_HEADER, TCP, TTL]
    } else {
        &[0x45, 0, 0, 0, 0, 0, 0, 0, TTL, TCP, 0, 0]
    };
    [ip, &addresses, &tcp].concat()
}
