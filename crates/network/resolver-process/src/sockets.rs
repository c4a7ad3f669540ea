//! The sockets of a resolver: in its sandbox, and to the servers that it forwards to.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cnm::resolvers::{Ports, RESOLVER, Resolver};
use dns::{Dial, SYSTEMD_STUB, Upstream};
use netstate::{
    HostInterface, Ns, OwnedTable, host_interfaces, netns_cookie, route_to, run_in_netns,
};
use parking_lot::Mutex;
use rustix::net::netdevice::name_to_index;
use socket2::{Domain, Socket, Type};

/// The firewall mark of the queries that are passed on to Docker's resolver.
const FOR_DOCKER: u32 = 0x646e_7300;

/// The sockets of the process that this one replaces, by the cookie of their namespace.
#[derive(Debug, Default)]
pub struct Inherited {
    udp: BTreeMap<u64, UdpSocket>,
    tcp: BTreeMap<u64, TcpListener>,
}

impl Inherited {
    pub fn of(descriptors: Vec<OwnedFd>) -> io::Result<Self> {
        let mut inherited = Self::default();
        for socket in descriptors.into_iter().map(Socket::from) {
            let cookie = netns_cookie(&socket)?;
            if socket.r#type()? == Type::DGRAM {
                inherited.udp.insert(cookie, socket.into());
            } else {
                inherited.tcp.insert(cookie, socket.into());
            }
        }
        Ok(inherited)
    }

    /// Takes the sandbox's sockets, or opens new ones. Port 0 is any port.
    pub fn open(&mut self, netns: &Path, ports: Ports) -> io::Result<(UdpSocket, TcpListener)> {
        let open = || {
            let cookie = netns_cookie(&UdpSocket::bind((RESOLVER, 0))?);
            let inherited = cookie
                .ok()
                .and_then(|c| self.udp.remove(&c).zip(self.tcp.remove(&c)));
            match inherited {
                Some(sockets) => Ok(sockets),
                None => Ok((
                    UdpSocket::bind((RESOLVER, ports.udp))?,
                    TcpListener::bind((RESOLVER, ports.tcp))?,
                )),
            }
        };
        run_in_netns(netns, open).map_err(io::Error::other)?
    }
}

/// Takes the queries of a sandbox away from Docker's resolver, for as long as this process keeps the result.
pub fn redirect(netns: &Path, ports: Ports) -> io::Result<OwnedTable> {
    // A successor has a table of its own. The daemon would take one whose name begins with "pontoon" for a leftover.
    let name = format!("dns-of-pontoon-{}", std::process::id());
    let add = |uses_nat| {
        OwnedTable::add(&cnm::redirect_rows(
            ports,
            &Ns::Host,
            name.clone(),
            Some(FOR_DOCKER),
            uses_nat,
        ))
    };
    run_in_netns(netns, || add(false).or_else(|_| add(true))).map_err(io::Error::other)?
}

/// Connects to name servers from this sandbox's namespace, or from the host's.
pub struct Dialer {
    pub netns: PathBuf,
    pub is_before_docker: bool,
    pub settings: Mutex<Arc<Resolver>>,
}

impl Dialer {
    fn open<T: From<Socket> + Send>(&self, upstream: Upstream, kind: Type) -> io::Result<T> {
        let open = || {
            dns::connect(
                scoped_address(upstream)?,
                kind,
                self.is_before_docker.then_some(FOR_DOCKER),
            )
        };
        let settings = self.settings.lock().clone();
        let check = |source| {
            run_in_netns(&self.netns, || check_default_route(source)).map_err(io::Error::other)?
        };
        if upstream.from_host {
            settings.default_route_source.map(check).transpose()?;
            return open();
        }
        // Past systemd-resolved, a query would lose the host's DNSSEC and TLS.
        let is_behind_stub = settings
            .upstreams
            .first()
            .is_some_and(|first| first.addr.ip() == SYSTEMD_STUB);
        if is_behind_stub
            && settings
                .default_route_source
                .is_some_and(|source| check(source).is_ok())
        {
            return Err(io::Error::other("systemd-resolved is within reach"));
        }
        run_in_netns(&self.netns, open).map_err(io::Error::other)?
    }
}

/// Fails unless the routes and the firewall of the calling thread's namespace let a query out from the address `source`, by its link.
///
/// It sends an empty datagram to an address for documentation, with a TTL that ends at the host.
fn check_default_route(source: IpAddr) -> io::Result<()> {
    let server: IpAddr = if source.is_ipv4() {
        Ipv4Addr::new(192, 0, 2, 53).into()
    } else {
        Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x53).into()
    };
    let socket: Socket = dns::connect((server, 53).into(), Type::DGRAM, None)?;
    let link = route_to(server)?.and_then(|route| route.link);
    let has_source = |interface: &HostInterface| {
        let mut addresses = interface.addresses.iter();
        addresses.any(|address| address.prefix.addr() == source)
    };
    let own_link = host_interfaces()?.into_iter().find(has_source);
    let chosen_source = socket.local_addr()?.as_socket().map(|own| own.ip());
    // A route by a link without an address borrows the source of another link.
    if chosen_source != Some(source) || own_link.is_none_or(|own| Some(own.name) != link) {
        return Err(io::Error::other("the container has a route of its own"));
    }
    if source.is_ipv4() {
        socket.set_ttl_v4(1)?;
    } else {
        socket.set_unicast_hops_v6(1)?;
    }
    socket.send(&[]).map(drop)
}

/// Looks the upstream's interface up in the calling thread's namespace. The index is not kept,
/// because an interface that is created again has another one.
fn scoped_address(upstream: Upstream) -> io::Result<SocketAddr> {
    let (SocketAddr::V6(mut address), Some(interface)) = (upstream.addr, upstream.interface) else {
        return Ok(upstream.addr);
    };
    let name = interface.as_str();
    let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
    let index = name_to_index(&socket, name).or_else(|error| name.parse().map_err(|_| error))?;
    address.set_scope_id(index);
    Ok(address.into())
}

impl Dial for Dialer {
    fn udp(&self, upstream: Upstream) -> io::Result<UdpSocket> {
        self.open(upstream, Type::DGRAM)
    }
    fn tcp(&self, upstream: Upstream) -> io::Result<TcpStream> {
        self.open(upstream, Type::STREAM)
    }
}
