//! Every pair of kinds of routers carries traffic, on the best path that the two allow.
//!
//! The tunnel processes run without daemons, of which two cores cannot carry so many.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use lab::Router::{Ipv6Only, NoHairpin, OneToOne, PortKeeping, Symmetric, UdpBlocked};
use lab::{Host, Lab, Router};
use tunnel::device::address;
use tunnel::{Config, Framing, HostKey, PeerStatus, Swarm, SwarmPeer};

use crate::common::tunnel_process::{DEVICE, Process, config};
use crate::common::{Shell as _, TestLab, eventually_eq};

const PORT: u16 = 6783;
/// A short datagram, the longest that fits the network's MTU, and one in three fragments.
const SIZES: [usize; 3] = [8, 1422, 4000];
/// The pairs take turns, because all at once would overload the machine.
const ROUNDS: usize = 4;

/// Returns the path between nodes of different homes. `None` stands for the public manager.
fn expected_path(from: Option<Router>, to: Option<Router>) -> &'static str {
    match (from, to) {
        (Some(UdpBlocked), None) | (None, Some(UdpBlocked)) => "tcp",
        (None, _) | (_, None) => "direct",
        (Some(UdpBlocked), _) => "tcp by h1",
        (_, Some(UdpBlocked)) => "relayed by h1",
        (Some(Ipv6Only), Some(Ipv6Only)) => "direct",
        (Some(Ipv6Only), _) | (_, Some(Ipv6Only)) => "relayed by h1",
        (Some(OneToOne), _) | (_, Some(OneToOne)) => "direct",
        (Some(Symmetric), _) | (_, Some(Symmetric)) => "relayed by h1",
        _ => "direct",
    }
}

/// A host with a tunnel, and a VXLAN device on top of it.
struct Node {
    host: Host,
    router: Option<Router>,
    peer: SwarmPeer,
    key: HostKey,
    tunnel: Mutex<Process>,
    /// The namespace of both devices.
    netns: PathBuf,
    /// The address of the test's sockets, on the VXLAN device.
    address: SocketAddr,
    udp: UdpSocket,
}

impl Node {
    fn start(lab: &Lab, number: u8, router: Option<Router>) -> Self {
        let host = lab.host(&format!("h{number}")).unwrap();
        let key = HostKey::from([number; 32]);
        let mut peer = SwarmPeer {
            address: address(number.into()),
            public_key: key.public().unwrap(),
            endpoints: [].into(),
            accepts_tcp: router.is_none(),
            relay_rank: router.is_none().then_some(0),
        };
        for own in host.ok("hostname -I").split_whitespace() {
            peer.endpoints
                .insert(SocketAddr::new(own.parse().unwrap(), PORT));
        }
        let netns = host.dir().join("inside");
        let path = netns.display();
        let count = lab.hosts().count();
        host.ok(&format!(
            "touch {path}; unshare --net={path} sh -ec '
             ip tuntap add {DEVICE} mode tun multi_queue vnet_hdr
             ip addr add 240.67.0.{number}/16 dev {DEVICE}
             ip link set {DEVICE} up
             mac=2:0:0:0:0
             ip link add vx address $mac:{number} mtu 1450 up type vxlan id 1 dstport 4789
             ip addr add 10.99.7.{number}/24 dev vx
             for n in $(seq {count}); do echo neigh add 10.99.7.$n lladdr $mac:$n dev vx; done |
               ip -batch -
             for n in $(seq {count}); do echo fdb add $mac:$n dev vx dst 240.67.0.$n; done |
               bridge -batch -'"
        ));
        let address = SocketAddr::from(([10, 99, 7, number], 7));
        let bind = || (UdpSocket::bind(address), TcpListener::bind(address));
        let (udp, tcp) = netstate::run_in_netns(&netns, bind).unwrap();
        let udp = udp.unwrap();
        udp.set_nonblocking(true).unwrap();
        std::thread::spawn(move || {
            for stream in tcp.unwrap().incoming().flatten() {
                std::thread::spawn(move || std::io::copy(&mut &stream, &mut &stream));
            }
        });
        let process = Process::start(&host);
        if router.is_none() {
            // The relay works as much as all others together, with which it shares the CPUs.
            host.sh(&format!("renice -n -10 -p {}", process.child.id()));
        }
        let tunnel = Mutex::new(process);
        let node = Self {
            host,
            router,
            peer,
            key,
            tunnel,
            netns,
            address,
            udp,
        };
        node.configure(&[]);
        node
    }

    fn configure(&self, peers: &[&Self]) -> Vec<PeerStatus> {
        let swarm = Swarm {
            address: self.peer.address,
            key: self.key.clone(),
            counter: self.host.dir().join("counter"),
            tcp_port: 443,
            excluded_interfaces: Vec::new(),
            accepts_tcp: self.peer.accepts_tcp,
            relay_rank: self.peer.relay_rank,
            peers: peers.iter().map(|node| node.peer.clone()).collect(),
            probed: [].into(),
        };
        let config = Config {
            listen: ([0u16; 8], PORT).into(),
            netns: Some(self.netns.clone()),
            ..config(PORT, Framing::Swarm(swarm))
        };
        let status = self.tunnel.lock().unwrap().configure(Some(&config));
        status.unwrap().peers
    }

    fn name(&self) -> String {
        let kind = self.router.map_or("public", Router::name);
        format!("{} ({kind})", self.host.name)
    }

    /// Sends ten full TCP segments to another node and back.
    fn transfer(&self, to: &Self) -> std::io::Result<()> {
        let patience = Duration::from_secs(90);
        let connect = || TcpStream::connect_timeout(&to.address, patience);
        let mut stream = netstate::run_in_netns(&self.netns, connect).unwrap()?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        let sent: Vec<u8> = (0..=250).cycle().take(15_000).collect();
        let mut received = vec![0; sent.len()];
        stream.write_all(&sent)?;
        stream.read_exact(&mut received)?;
        assert!(received == sent, "{} to {}", self.name(), to.name());
        Ok(())
    }
}

/// A sender, a receiver, and the sender's expected path.
type Pair<'a> = (&'a Node, &'a Node, &'static str);

fn describe_path(peers: &[PeerStatus], to: &Node) -> String {
    let peer = peers.iter().find(|peer| peer.address == to.peer.address);
    let path = peer.unwrap().path.as_ref().unwrap();
    let kind = format!("{:?}", path.kind).to_lowercase();
    match path.relay {
        Some(relay) => format!("{kind} by h{}", relay.octets()[3]),
        None => kind,
    }
}

/// Asserts that the pairs get their paths, and that these then carry packets of all sizes.
///
/// Workers forget all other workers, so that earlier pairs cost nothing.
fn check(nodes: &[Node], pairs: &[Pair]) {
    let configure = |node: &Node| {
        let mut peers: Vec<&Node> = nodes.iter().collect();
        peers.retain(|other| {
            let is_pair =
                |(a, b, _): &Pair| a.address == node.address && b.address == other.address;
            node.router.is_none() != other.router.is_none() || pairs.iter().any(is_pair)
        });
        node.configure(&peers)
    };
    for node in nodes {
        configure(node);
    }
    eventually_eq(120, Vec::<String>::new(), || {
        let mut wrong = Vec::new();
        for of_one in pairs.chunk_by(|a, b| a.0.address == b.0.address) {
            let peers = configure(of_one[0].0);
            for (from, to, expected) in of_one {
                let path = describe_path(&peers, to);
                if path != *expected {
                    // Only a peer with traffic has a path.
                    let _ = from.udp.send_to(&[0], to.address);
                    wrong.push(format!("{} to {}: {path}", from.name(), to.name()));
                }
            }
        }
        wrong
    });
    let mut arrived = BTreeSet::new();
    eventually_eq(120, Vec::<String>::new(), || {
        let mut missing = Vec::new();
        for (from, to, _) in pairs {
            while let Ok((size, sender)) = to.udp.recv_from(&mut [0; 5000]) {
                arrived.insert((sender, to.address, size));
            }
            for size in SIZES {
                if !arrived.contains(&(from.address, to.address, size)) {
                    let _ = from.udp.send_to(&vec![0; size], to.address);
                    missing.push(format!("{} to {}: {size} bytes", from.name(), to.name()));
                }
            }
        }
        missing
    });
    std::thread::scope(|scope| {
        for of_one in pairs.chunk_by(|a, b| a.0.address == b.0.address) {
            scope.spawn(move || {
                for (from, to, _) in of_one.iter().filter(|(a, b, _)| a.address < b.address) {
                    if let Err(error) = from.transfer(to) {
                        panic!("TCP from {} to {}: {error}", from.name(), to.name());
                    }
                }
            });
        }
    });
}

#[lab::test(full, busy)]
fn every_pair_of_routers_has_traffic_on_the_expected_path() {
    // Each kind has two homes, so that it also meets itself. The first two have a second host.
    let mut routers = vec![None, Some(PortKeeping), Some(PortKeeping)];
    routers.extend([Some(NoHairpin); 2]);
    let others = Router::ALL.into_iter();
    let others = others.filter(|kind| ![PortKeeping, NoHairpin].contains(kind));
    routers.extend(others.chain(Router::ALL).map(Some));
    // The last host has the bad link.
    routers.push(Some(PortKeeping));
    let mut lab = TestLab::without_daemons(&vec![1; routers.len()]);
    let network = lab.network();
    network.put_behind(PortKeeping, &["h2", "h3"]).unwrap();
    network.put_behind(NoHairpin, &["h4", "h5"]).unwrap();
    for (number, router) in (1..).zip(&routers).skip(5) {
        let host = format!("h{number}");
        network.put_behind(router.unwrap(), &[&host]).unwrap();
    }
    network.bad_link(&format!("h{}", routers.len())).unwrap();

    let nodes = (1..).zip(routers);
    let nodes = nodes.map(|(number, router)| Node::start(network, number, router));
    let nodes: Vec<Node> = nodes.collect();
    let mut rounds = [const { Vec::new() }; ROUNDS];
    for (i, from) in nodes.iter().enumerate() {
        for (j, to) in nodes.iter().enumerate() {
            let pairs = &mut rounds[(i + j) % ROUNDS];
            if matches!((i, j), (1, 2) | (2, 1) | (3, 4) | (4, 3)) {
                pairs.push((from, to, "lan"));
            } else if i != j {
                pairs.push((from, to, expected_path(from.router, to.router)));
            }
        }
    }
    for pairs in &rounds {
        check(&nodes, pairs);
    }

    let [h2, h3, h4, h5] = [1, 2, 3, 4].map(|index| &nodes[index]);
    // As in a guest network, the hosts of one home now reach only their router.
    for (node, neighbour) in [(h2, h3), (h3, h2), (h4, h5), (h5, h4)] {
        node.host.ok(&format!(
            "ip neigh replace {} lladdr 02:00:00:00:00:01 dev eth0",
            neighbour.host.addr
        ));
    }
    check(
        &nodes,
        &[
            (h2, h3, "direct"),
            (h3, h2, "direct"),
            (h4, h5, "relayed by h1"),
            (h5, h4, "relayed by h1"),
        ],
    );
    lab.assert_clean();
}
