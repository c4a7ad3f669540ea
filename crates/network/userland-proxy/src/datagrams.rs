//! Passes on the datagrams to a UDP port, and their answers.
//!
//! Each flow has a socket of its own towards the container. If there is no room for a new flow, the one whose client has been silent
//! for the longest time ends.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cnm::{RelayedPort, relay_source};
use netstate::socket::{Ancillary, set_option};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tracing::debug;

use crate::forward_rules::check_admitted;
use crate::ipv4_rules::{self, is_from_host};

/// An idle flow ends after this time, or after up to twice as long.
const IDLE: Duration = Duration::from_secs(90);
/// The flows of all ports. Each takes one of the host's ephemeral ports, of which there are 28,232 by default.
pub const MAX_FLOWS: usize = 10_240;
/// A port with fewer flows may use the reserve of [`Room`].
const FEW_FLOWS: usize = 8;
const MAX_DATAGRAM: usize = 65535;

/// A client, and the host's address that it sends to.
type Ends = (SocketAddr, IpAddr);

/// Limits the flows of all ports. A fifth is in reserve, so that a flood at one port does not close the others.
#[derive(Clone)]
pub struct Room {
    permits: Arc<Semaphore>,
    reserve: usize,
}

impl Room {
    pub fn new(flows: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(flows)),
            reserve: flows / 5,
        }
    }

    fn is_full_for(&self, port: &Port) -> bool {
        let free = self.permits.available_permits();
        free == 0 || (free <= self.reserve && port.flows.len() >= FEW_FLOWS)
    }
}

struct Flow {
    to_container: Arc<UdpSocket>,
    answers: AbortHandle,
    /// It has carried a datagram since the last [`Port::end_idle_flows`].
    is_busy: Arc<AtomicBool>,
    /// Its key in [`Port::by_use`].
    last_use: u64,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.answers.abort();
    }
}

struct Port {
    socket: Arc<UdpSocket>,
    relayed: RelayedPort,
    room: Room,
    flows: HashMap<Ends, Flow>,
    /// The flows by the number of their client's last datagram.
    by_use: BTreeMap<u64, Ends>,
    datagrams: u64,
}

/// SO_REUSEPORT allows the process of a new version to bind the port before this one has closed it.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
        set_option(&socket, libc::SOL_IPV6, libc::IPV6_RECVPKTINFO, 1)?;
    } else {
        set_option(&socket, libc::SOL_IP, libc::IP_PKTINFO, 1)?;
    }
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}

/// Serves a socket of [`bind`] for ever.
pub async fn forward(socket: UdpSocket, relayed: RelayedPort, room: Room) {
    let socket = Arc::new(socket);
    let mut port = Port {
        socket: socket.clone(),
        relayed,
        room,
        flows: HashMap::new(),
        by_use: BTreeMap::new(),
        datagrams: 0,
    };
    let mut aging = tokio::time::interval(IDLE);
    loop {
        tokio::select! {
            _ = aging.tick() => port.end_idle_flows(),
            _ = socket.readable() => {
                if let Err(error) = port.pass_one()
                    && error.kind() != io::ErrorKind::WouldBlock
                {
                    debug!(%error, "a datagram to a published port is lost");
                }
                // A flood at one port must not stop the others.
                tokio::task::coop::consume_budget().await;
            }
        }
    }
}

impl Port {
    fn end_idle_flows(&mut self) {
        self.flows
            .retain(|_, flow| flow.is_busy.swap(false, Ordering::Relaxed));
        self.by_use.retain(|_, ends| self.flows.contains_key(ends));
    }

    fn pass_one(&mut self) -> io::Result<()> {
        let mut buffer = [0; MAX_DATAGRAM];
        let socket = &self.socket;
        let (len, ends) = socket.try_io(Interest::READABLE, || receive(socket, &mut buffer))?;
        let mut flow = match self.flows.remove(&ends) {
            Some(flow) => flow,
            None => self.open(ends)?,
        };
        // The runtime does not know yet that a new socket is writable.
        let sent = SockRef::from(&*flow.to_container).send(&buffer[..len]);
        self.datagrams += 1;
        self.by_use.remove(&flow.last_use);
        self.by_use.insert(self.datagrams, ends);
        flow.last_use = self.datagrams;
        flow.is_busy.store(true, Ordering::Relaxed);
        self.flows.insert(ends, flow);
        sent.map(drop)
    }

    fn open(&mut self, ends: Ends) -> io::Result<Flow> {
        let own = SocketAddr::new(ends.1, self.relayed.at.port());
        check_admitted(&self.relayed, ends.0, own)?;
        ipv4_rules::check_at_once(&self.relayed, ends.0, own)?;
        if self.room.is_full_for(self)
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.flows.remove(&oldest);
        }
        let permit = self.room.permits.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| io::Error::other("other ports have taken all UDP flows"))?;
        let source = if self.relayed.to.is_ipv6() {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED)
        } else if self.relayed.has_source_nat && !is_from_host(ends.0, own) {
            IpAddr::V4(relay_source(ends.0.ip()))
        } else {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED)
        };
        let socket = std::net::UdpSocket::bind((source, 0))?;
        socket.connect(self.relayed.to)?;
        socket.set_nonblocking(true)?;
        let to_container = Arc::new(UdpSocket::from_std(socket)?);
        let is_busy = Arc::new(AtomicBool::new(false));
        let answers = pass_answers(
            to_container.clone(),
            self.socket.clone(),
            ends,
            is_busy.clone(),
        );
        Ok(Flow {
            to_container,
            answers: tokio::spawn(answers).abort_handle(),
            is_busy,
            last_use: 0,
            _permit: permit,
        })
    }
}

async fn pass_answers(
    container: Arc<UdpSocket>,
    port: Arc<UdpSocket>,
    ends: Ends,
    is_busy: Arc<AtomicBool>,
) {
    // The buffer is not a part of the task, of which there are thousands.
    let pass_one = || {
        let mut buffer = [0; MAX_DATAGRAM];
        let len = container.try_recv(&mut buffer)?;
        is_busy.store(true, Ordering::Relaxed);
        send(&port, &buffer[..len], ends)
    };
    while container.readable().await.is_ok() {
        if let Err(error) = pass_one()
            && error.kind() != io::ErrorKind::WouldBlock
        {
            debug!(%error, "an answer of a published port is lost");
        }
        tokio::task::coop::consume_budget().await;
    }
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Ends)> {
    let (len, client, control) = netstate::socket::receive(socket, buffer)?;
    let ends = client.as_socket().zip(control.answering_address());
    Ok((len, ends.ok_or(io::ErrorKind::InvalidData)?))
}

/// Sends from the address that the client has sent to. Its socket would take no other.
fn send(socket: &UdpSocket, datagram: &[u8], (client, own): Ends) -> io::Result<()> {
    let control = Ancillary::with_source(own);
    netstate::socket::send(socket, &client.into(), datagram, &control)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(120);

    /// Returns the source port at which the server sees the client.
    async fn ask(client: &UdpSocket, server: &UdpSocket) -> u16 {
        let mut buffer = [0; 8];
        client.send(b"ask").await.unwrap();
        let (len, relay) = server.recv_from(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..len], b"ask");
        server.send_to(b"answer", relay).await.unwrap();
        let answer = tokio::time::timeout(PATIENCE, client.recv(&mut buffer));
        assert_eq!(answer.await.unwrap().unwrap(), 6);
        relay.port()
    }

    #[tokio::test]
    async fn answers_come_from_the_asked_address_and_a_busy_flow_outlasts_a_flood() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let socket = bind((Ipv4Addr::UNSPECIFIED, 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let room = Room::new(20);
        let relayed = RelayedPort {
            protocol: "udp".into(),
            at: socket.local_addr().unwrap(),
            to: server.local_addr().unwrap(),
            ingress_sandbox: None,
            is_filtered: false,
            has_source_nat: false,
            must_pass_ipv4_input_rules: false,
            must_pass_ipv4_forward_rules: false,
        };
        tokio::spawn(forward(socket, relayed, room.clone()));
        let connect = async || {
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            client.connect(("127.0.0.2", port)).await.unwrap();
            client
        };
        let busy = connect().await;
        let first = ask(&busy, &server).await;
        for _ in 0..40 {
            ask(&connect().await, &server).await;
            assert_eq!(ask(&busy, &server).await, first);
        }
        assert_eq!(room.permits.available_permits(), 4, "the reserve");
    }
}
