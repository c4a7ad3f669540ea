//! Estimates a path's MTU in one round trip, for a user who waits. The exact search of `prober`
//! takes ten seconds where long packets are lost silently.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;

use crate::echo_socket::{self, READ_LENGTH};
use crate::icmp::{self, Answer};
use crate::ip;

/// Sends echo requests of many sizes up to `full` at once. Returns the largest size that is
/// answered in time.
pub async fn estimate_path_mtu(node: IpAddr, full: u16, patience: Duration) -> Option<u16> {
    let v6 = node.is_ipv6();
    let own_id = std::process::id() as u16;
    let socket = echo_socket::open(v6).ok()?;
    socket.connect(&SocketAddr::new(node, 0).into()).ok()?;
    for size in (1200..=full).rev().step_by(10).chain([576]) {
        let length = usize::from(size) - ip::header_len(v6);
        // Sending fails if this host's link is too narrow, which is an answer too.
        let _ = socket.send(&icmp::echo_request(v6, own_id, size, length));
    }
    let socket = UdpSocket::from_std(socket.into()).ok()?;
    let mut largest = None;
    let mut packet = [0; READ_LENGTH];
    let receive = async {
        while largest != Some(full) {
            // A router's report of its MTU makes one read fail.
            if let Ok(length) = socket.recv(&mut packet).await
                && let Some(Answer::Reply { id, sequence }) =
                    icmp::parse_answer(v6, &packet[..length])
                && id == own_id
            {
                largest = largest.max(Some(sequence));
            }
        }
    };
    let _ = tokio::time::timeout(patience, receive).await;
    largest
}
