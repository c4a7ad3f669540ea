//! The step reply for a port, and the rule that drops a packet.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::nft::{Field, Statement, Value};
use netstate::{KernelNetwork, Ns, Trace, run_in};
use socket2::{Domain, Socket, Type};

use crate::networks::{Destination, Route};
use crate::report::Report;

const TIMEOUT: Duration = Duration::from_millis(1500);
const TCP: u8 = 6;
const UDP: u8 = 17;

/// `80`, `80/tcp` or `53/udp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    number: u16,
    is_udp: bool,
}

impl Port {
    /// The protocol's number and the port's.
    pub(crate) fn numbers(self) -> (u8, u16) {
        (if self.is_udp { UDP } else { TCP }, self.number)
    }
}

impl FromStr for Port {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        match (number.parse(), protocol.to_lowercase().as_str()) {
            (Ok(number @ 1..), protocol @ ("tcp" | "udp")) => Ok(Self {
                number,
                is_udp: protocol == "udp",
            }),
            _ => Err(Error::invalid(format!(
                "invalid port {text:?}: want a number from 1 to 65535, with /tcp or /udp"
            ))),
        }
    }
}

fn equals(field: Field, value: Value) -> Statement {
    let not = false;
    Statement::Match { field, not, value }
}

/// Packets of a protocol from and to an address.
fn with_address(protocol: u8, address: IpAddr) -> [Vec<Statement>; 2] {
    let fields = if address.is_ipv4() {
        [Field::IpSaddr, Field::IpDaddr]
    } else {
        [Field::Ip6Saddr, Field::Ip6Daddr]
    };
    let protocol = equals(Field::L4Proto, Value::Protocol(protocol));
    fields.map(|field| vec![equals(field, Value::Ip(address)), protocol.clone()])
}

/// Traces packets in each of this host's namespaces on their way.
pub(crate) struct Traces(Vec<(Ns, Trace)>);

impl Traces {
    pub async fn of_ping(kernel: &dyn KernelNetwork, route: &Route, ends: &[Ns]) -> Self {
        let icmp = if route.address.is_ipv4() { 1 } else { 58 };
        Self::start(
            kernel,
            route,
            ends,
            with_address(icmp, route.address).into(),
        )
        .await
    }

    async fn start(
        kernel: &dyn KernelNetwork,
        route: &Route,
        ends: &[Ns],
        mut packets: Vec<Vec<Statement>>,
    ) -> Self {
        if let Destination::Remote(peer) = &route.to {
            packets.extend(with_address(UDP, peer.vtep));
        }
        let namespaces: BTreeSet<&Ns> = ends.iter().chain([&Ns::Host]).collect();
        let mut traces = Vec::new();
        for ns in namespaces {
            let packets = packets.clone();
            // Kernels before 5.12 cannot. Then no rule is named.
            if let Ok(Ok(trace)) = run_in(kernel, ns, move || Trace::start(&packets)).await {
                traces.push((ns.clone(), trace));
            }
        }
        Self(traces)
    }

    /// Reports the rule that has dropped a packet. Returns whether there is one.
    pub fn report_drop(mut self, report: &mut Report, what: &str) -> bool {
        let mut drops = self
            .0
            .iter_mut()
            .filter_map(|(ns, trace)| Some((ns, trace.first_drop()?)));
        let Some((ns, (chain, handle))) = drops.next() else {
            return false;
        };
        let rule = handle.map_or("the policy".into(), |n| format!("the rule with handle {n}"));
        let place = match ns {
            Ns::Host => "on this host".into(),
            ns => format!("in network namespace {ns}"),
        };
        report.problem(
            "reply",
            format!("{what}: dropped {place} by {rule} of chain {chain}"),
            format!("change that rule; nft -a list chain {chain} shows it"),
        );
        true
    }
}

/// Connects to a TCP port, or sends an empty datagram to a UDP port. `ends` begins with the sender's namespace.
pub(crate) async fn check_port(
    report: &mut Report,
    kernel: &dyn KernelNetwork,
    route: &Route,
    ends: &[Ns],
    port: Port,
) -> Result<()> {
    let to = SocketAddr::new(route.address, port.number);
    let opened = run_in(kernel, &ends[0], move || open(to, port)).await;
    let (socket, own) = opened.map_err(Error::system)?.map_err(Error::system)?;
    let protocol = equals(
        Field::L4Proto,
        Value::Protocol(if port.is_udp { UDP } else { TCP }),
    );
    let packets = [Field::ThSport, Field::ThDport]
        .map(|field| vec![protocol.clone(), equals(field, Value::Port(own))]);
    let traces = Traces::start(kernel, route, ends, packets.into()).await;
    let sent = run_in(kernel, &ends[0], move || send(socket, to, port)).await;
    let what = format!("{to}/{}", if port.is_udp { "udp" } else { "tcp" });
    match sent.map_err(Error::system)?.map_err(|error| (error.kind(), error)) {
        Ok(()) => {
            report.set_reached();
            report.ok("reply", format!("{what} answered"));
        }
        Err(_) if traces.report_drop(report, &what) => {}
        Err((ErrorKind::ConnectionRefused, _)) => report.problem(
            "reply",
            format!("{what} is closed"),
            "check that a program listens on this port, and not only on 127.0.0.1",
        ),
        Err((ErrorKind::WouldBlock, _)) if port.is_udp => report.skipped(
            "reply",
            format!("{what} did not answer, as most UDP servers do not; no nftables rule on this host dropped the packet"),
        ),
        Err((_, error)) if report.is_wrong("policy") => report.skipped("reply", format!("{what}: {error}, as the policy says")),
        Err((_, error)) => report.problem(
            "reply",
            format!("{what}: {error}; no nftables rule on this host dropped the packet"),
            "check the firewalls of the other host and on the way, and the rules of iptables-legacy",
        ),
    }
    Ok(())
}

/// Returns a socket and its own port.
fn open(to: SocketAddr, port: Port) -> io::Result<(Socket, u16)> {
    let kind = if port.is_udp {
        Type::DGRAM
    } else {
        Type::STREAM
    };
    let socket = Socket::new(Domain::for_address(to), kind, None)?;
    path_probe::mark_as_probe(&socket, to.ip())?;
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    socket.bind(&SocketAddr::new(any, 0).into())?;
    let own = socket.local_addr()?.as_socket().map_or(0, |own| own.port());
    Ok((socket, own))
}

fn send(mut socket: Socket, to: SocketAddr, port: Port) -> io::Result<()> {
    if !port.is_udp {
        return socket.connect_timeout(&to.into(), TIMEOUT);
    }
    socket.connect(&to.into())?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(&[])?;
    socket.read(&mut [0; 1]).map(drop)
}
