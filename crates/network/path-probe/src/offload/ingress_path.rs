//! The path of the probes: from this node's endpoint on the ingress network to another node's.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::{KernelNetwork, Ns, run_in};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;

use crate::mark::mark_as_probe;
use crate::tunnels::Place;

/// The port "discard". Nobody listens on it in the namespaces of nodes' endpoints.
pub(super) const CLOSED_PORT: u16 = 9;
pub(super) const TRIES: u16 = 3;
/// Time to wait for an answer. Kernels send ICMP errors to one address about once per second at most.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1100);

pub(super) struct IngressPath {
    /// Namespace and interface of this node's endpoint.
    pub ns: Ns,
    pub link: String,
    pub own: Place,
    pub to: Place,
}

impl IngressPath {
    /// Opens a raw socket that receives all packets of the protocol from the other endpoint.
    pub async fn raw_socket(
        &self,
        kernel: &dyn KernelNetwork,
        protocol: Protocol,
    ) -> Result<UdpSocket> {
        let ((own, _), (to, _)) = (self.own, self.to);
        let open = move || {
            let domain = Domain::for_address(SocketAddr::new(own, 0));
            let socket = Socket::new(domain, Type::RAW, Some(protocol))?;
            socket.bind(&SocketAddr::new(own, 0).into())?;
            mark_as_probe(&socket, to)?;
            socket.connect(&SocketAddr::new(to, 0).into())?;
            socket.set_nonblocking(true)?;
            io::Result::Ok(std::net::UdpSocket::from(socket))
        };
        let socket = self.run(kernel, open).await?;
        UdpSocket::from_std(socket).map_err(failed)
    }

    /// Runs `f` in the namespace of this node's endpoint.
    pub async fn run<T: Send + 'static>(
        &self,
        kernel: &dyn KernelNetwork,
        f: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let result = run_in(kernel, &self.ns, f).await;
        result.map_err(Error::system)?.map_err(failed)
    }
}

pub(super) fn failed(error: io::Error) -> Error {
    Error::system(format!(
        "cannot probe a node through the ingress network: {error}"
    ))
}
