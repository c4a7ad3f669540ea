//! Sends one echo request.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;

use crate::echo_socket::{self, READ_LENGTH};
use crate::icmp::{self, Answer};

/// Always the same, so that all pings of an address share one conntrack entry.
const ID: u16 = 0x706f;

/// Returns whether the address answers in time. Fails if this host cannot send the request.
pub async fn ping(address: IpAddr, patience: Duration) -> io::Result<bool> {
    let v6 = address.is_ipv6();
    let socket = echo_socket::open(v6)?;
    socket.connect(&SocketAddr::new(address, 0).into())?;
    socket.send(&icmp::echo_request(v6, ID, 0, 2 * icmp::HEADER))?;
    let socket = UdpSocket::from_std(socket.into())?;
    let mut packet = [0; READ_LENGTH];
    let receive = async {
        loop {
            // An ICMP error makes one read fail. Until it was connected, the socket took any packet.
            if let Ok((length, from)) = socket.recv_from(&mut packet).await
                && from.ip() == address
                && let Some(Answer::Reply { .. }) = icmp::parse_answer(v6, &packet[..length])
            {
                return;
            }
        }
    };
    Ok(tokio::time::timeout(patience, receive).await.is_ok())
}
