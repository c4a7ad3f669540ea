//! Probes for checksum offload: a UDP datagram to a closed port, which the other kernel answers with an ICMP error only if the
//! checksum is right, and an echo request.

use std::io;

use engine_types::Result;
use netstate::KernelNetwork;
use socket2::Protocol;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::ingress_path::{ANSWER_TIMEOUT, CLOSED_PORT, IngressPath, TRIES, failed};
use crate::icmp::{self, Answer};
use crate::mark::mark_as_probe;

/// Identifier of our echo requests.
const ID: u16 = 0x636b;

/// Whether a datagram is answered, by an error or by a datagram.
pub(super) async fn is_answered(kernel: &dyn KernelNetwork, path: &IngressPath) -> Result<bool> {
    let ((own, _), (to, _)) = (path.own, path.to);
    let open = move || {
        let socket = std::net::UdpSocket::bind((own, 0))?;
        mark_as_probe(&socket, to)?;
        socket.connect((to, CLOSED_PORT))?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    let socket = path.run(kernel, open).await?;
    let socket = UdpSocket::from_std(socket).map_err(failed)?;
    for _ in 0..TRIES {
        let answer = async {
            socket.send(&[0]).await?;
            socket.recv(&mut [0]).await
        };
        match timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Err(error)) if error.kind() != io::ErrorKind::ConnectionRefused => {
                return Err(failed(error));
            }
            Ok(_) => return Ok(true),
            Err(_) => {}
        }
    }
    Ok(false)
}

pub(super) async fn is_ping_answered(
    kernel: &dyn KernelNetwork,
    path: &IngressPath,
) -> Result<bool> {
    let v6 = path.own.0.is_ipv6();
    let protocol = match v6 {
        false => Protocol::ICMPV4,
        true => Protocol::ICMPV6,
    };
    let socket = path.raw_socket(kernel, protocol).await?;
    for sequence in 1..=TRIES {
        let answer = async {
            let request = icmp::echo_request(v6, ID, sequence, icmp::HEADER);
            socket.send(&request).await?;
            let mut buffer = [0; 128];
            loop {
                let length = socket.recv(&mut buffer).await?;
                let answer = icmp::parse_answer(v6, &buffer[..length]);
                if matches!(answer, Some(Answer::Reply { id: ID, .. })) {
                    return io::Result::Ok(());
                }
            }
        };
        if let Ok(answer) = timeout(ANSWER_TIMEOUT, answer).await {
            return answer.map(|()| true).map_err(failed);
        }
    }
    Ok(false)
}
