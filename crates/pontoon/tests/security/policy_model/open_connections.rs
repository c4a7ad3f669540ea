//! Open connections keep their direction and their verdict: those from before the policy, and
//! those on a host whose connection table is under pressure.

use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use lab::Host;
use netstate::run_in_netns;
use socket2::{Domain, Protocol, Socket, Type};

use super::packets::{self, ACK, RST, SYN};
use crate::common::container::{address, address_v6, pid, run};
use crate::common::swarm::{
    CREATE_SERVICE, remove_ingress_network, task_on, virtual_ips, wait_for_replicas,
};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, eventually_eq, skip_on_docker, start_daemon,
    swarm_init, swarm_join, wait_until,
};

const SECOND: Duration = Duration::from_secs(1);
/// The number of open connections that an interface may have.
const QUOTA: u32 = 1 << 17;
const CLIENT: usize = 0;
const SERVER: usize = 1;

fn netns(host: &Host, container: &str) -> PathBuf {
    format!("/proc/{}/ns/net", pid(host, container)).into()
}

fn unspecified(v6: bool, port: u16) -> SocketAddr {
    if v6 {
        (Ipv6Addr::UNSPECIFIED, port).into()
    } else {
        (Ipv4Addr::UNSPECIFIED, port).into()
    }
}

fn bind_udp(netns: &Path, address: SocketAddr) -> UdpSocket {
    let socket = run_in_netns(netns, || UdpSocket::bind(address).unwrap()).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

fn connect_tcp(netns: &Path, to: SocketAddr) -> Option<TcpStream> {
    run_in_netns(netns, || TcpStream::connect_timeout(&to, SECOND).ok()).unwrap()
}

/// Both ends of a connection, by `CLIENT` and `SERVER`.
struct Connection {
    name: String,
    sockets: [Socket; 2],
    peers: [SocketAddr; 2],
    _listener: Option<TcpListener>,
}

impl Connection {
    fn tcp(client: &Path, to: SocketAddr, server: &Path, bound: SocketAddr) -> Self {
        let name = format!("{to}/tcp");
        let listener = run_in_netns(server, || TcpListener::bind(bound).unwrap()).unwrap();
        let mut stream = None;
        wait_until(60, &name, || {
            stream = connect_tcp(client, to);
            stream.is_some()
        });
        let (accepted, from) = listener.accept().unwrap();
        let sockets = [stream.unwrap(), accepted].map(Socket::from);
        for socket in &sockets {
            socket.set_nonblocking(true).unwrap();
            socket.set_tcp_nodelay(true).unwrap();
        }
        Self {
            name,
            sockets,
            peers: [to, from],
            _listener: Some(listener),
        }
    }

    fn udp(client: &Path, to: SocketAddr, server: &Path, bound: SocketAddr) -> Self {
        let name = format!("{to}/udp");
        let server = bind_udp(server, bound);
        let client = bind_udp(client, unspecified(to.is_ipv6(), 0));
        client.connect(to).unwrap();
        let mut from = None;
        wait_until(60, &name, || {
            let _ = client.send(&[0]);
            from = server.recv_from(&mut [0]).ok().map(|(_, from)| from);
            from.is_some()
        });
        Self {
            name,
            sockets: [client.into(), server.into()],
            peers: [to, from.unwrap()],
            _listener: None,
        }
    }

    /// Empties the socket of one side, and returns whether it had data.
    fn drain(&self, side: usize) -> bool {
        let mut has_data = false;
        while let Ok(1..) = (&self.sockets[side]).read(&mut [0; 64]) {
            has_data = true;
        }
        has_data
    }
}

/// Sends a byte from one side of each connection. Returns the names of the connections that do
/// not behave as `should_pass` says.
fn deviations(connections: &[Connection], sender: usize, should_pass: bool) -> Vec<&str> {
    let receiver = 1 - sender;
    for connection in connections {
        connection.drain(receiver);
        // The filter's drop can cause an error.
        let _ = connection.sockets[sender].send_to(&[0], &connection.peers[sender].into());
    }
    std::thread::sleep(SECOND / 2);
    let wrong = connections
        .iter()
        .filter(|connection| connection.drain(receiver) != should_pass);
    wrong.map(|connection| connection.name.as_str()).collect()
}

/// Waits until all connections carry data in both directions, or none in any. The servers send
/// first, because a client's packet would tell the filter the direction.
fn expect(what: &str, connections: &[Connection], should_pass: bool) {
    for sender in [SERVER, CLIENT] {
        println!("{what}: the {} send", ["clients", "servers"][sender]);
        eventually_eq(60, vec![], || deviations(connections, sender, should_pass));
    }
}

/// Starts the services `client` on h1 and `server` on h2, on networks with IPv6.
fn start_services(h1: &Host) {
    remove_ingress_network(60, h1, "ingress");
    wait_until(60, "there is a new ingress network", || {
        h1.sh("docker network create -d overlay --ingress --ipv6 --subnet 10.78.0.0/24 --subnet fd78::/64 ingress").status == 0
    });
    h1.ok("docker network create -d overlay --ipv6 --subnet 10.77.0.0/24 --subnet fd77::/64 net");
    let published = [7000, 8000, 50050].map(|first| {
        let ports = format!("{}-{}:{first}-{}", first + 100, first + 103, first + 3);
        format!("-p {ports} -p {ports}/udp")
    });
    let low_ports = "--sysctl 'net.ipv4.ip_local_port_range=10000 30000'";
    for (name, role, options) in [
        ("client", "manager", low_ports),
        ("server", "worker", &published.join(" ")),
    ] {
        h1.ok(&format!("{CREATE_SERVICE} --name {name} --network net --constraint node.role=={role} {options} busybox sleep 3600"));
    }
    wait_for_replicas(60, h1, "client", "1/1");
    wait_for_replicas(60, h1, "server", "1/1");
}

#[lab::test(full)]
fn connections_from_before_the_policy_keep_their_direction() {
    if skip_on_docker("Docker has no policies") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let [h1, h2, outside] = &lab.hosts();
    add_ipv6_addresses(&[h1, h2, outside]);
    for host in [h1, h2] {
        start_daemon(host, &[]);
        host.import_busybox().unwrap();
    }
    swarm_init(h1);
    swarm_join(h2, h1);
    start_services(h1);
    let task = task_on(h2, "server");
    let client = netns(h1, &task_on(h1, "client"));
    let server = netns(h2, &task);
    let stranger = outside.netns();
    let virtual_ips = virtual_ips(h1, "server");
    let virtual_ip = |prefix: &str| {
        let found = virtual_ips.iter().find(|ip| ip.starts_with(prefix));
        found.unwrap().split('/').next().unwrap().to_owned()
    };
    // The client, the address that it calls, the server, and what publishing adds to the port.
    let paths = [
        (&stranger, h1.addr.to_string(), &server, 100),
        (&stranger, h2.addr.to_string(), &server, 100),
        (&stranger, "fd99::1".into(), &server, 100),
        (&stranger, "fd99::2".into(), &server, 100),
        (&client, address(h2, &task, "net"), &server, 0),
        (&client, address_v6(h2, &task, "net"), &server, 0),
        (&client, virtual_ip("10.77."), &server, 0),
        (&client, virtual_ip("fd77:"), &server, 0),
        (&client, outside.addr.to_string(), &stranger, 0),
    ];
    let open = |first_port: u16, is_dual_stack: bool| {
        let mut connections = Vec::new();
        for (port, (client, address, server, shift)) in (first_port..).zip(&paths) {
            let to = SocketAddr::new(address.parse().unwrap(), port + shift);
            let bound = unspecified(is_dual_stack || to.is_ipv6(), port);
            connections.push(Connection::tcp(client, to, server, bound));
            connections.push(Connection::udp(client, to, server, bound));
        }
        connections
    };
    // The ports of the servers must be free, also outside.
    outside.ok("sysctl -w net.ipv4.ip_local_reserved_ports=50050-50059");
    let forbidden = open(7000, false);
    let mut allowed = open(8000, false);
    allowed.extend(open(50050, true));
    // On a busy machine, conntrack may have forgotten the first flows by now.
    for connections in [&forbidden, &allowed] {
        eventually_eq(60, vec![], || deviations(connections, CLIENT, true));
    }
    // Conntrack keeps a UDP flow for two minutes only if it has lasted for two seconds.
    std::thread::sleep(2 * SECOND);
    expect("without a policy", &forbidden, true);
    expect("without a policy", &allowed, true);

    let set_policy = |service: &str, from: &str, to: &str| {
        h1.ok(&format!("docker service update -d --label-add 'pontoon.allow.from={from}' --label-add 'pontoon.allow.to={to}' {service}"));
    };
    let ports = "8000-8009, 8000-8009/udp, 50050-50059, 50050-50059/udp";
    set_policy(
        "server",
        &format!("service client, outside on {ports}"),
        "none",
    );
    set_policy(
        "client",
        "none",
        &format!("service server; outside on {ports}"),
    );
    expect("ports without a rule", &forbidden, false);
    expect("ports with a rule", &allowed, true);

    // Only a connection that was turned round would pass now.
    h1.ok("docker service update -d --label-add pontoon.allow.from=none --label-rm pontoon.allow.to server");
    h1.ok("docker service update -d --label-rm pontoon.allow.from --label-add 'pontoon.allow.to=service server' client");
    expect("without their rules", &allowed, false);
    set_policy("server", "none", "any");
    std::thread::sleep(2 * SECOND);
    expect("with a rule for all ports of the clients", &allowed, false);
    drop((allowed, forbidden));
    lab.assert_clean();
}

/// Sends segments with these flags for more connections than the quota of an interface. Real
/// sockets would need too many file descriptors. The checksums are wrong, so that only the filters
/// follow these connections, and no kernel resets them.
fn flood(sides: [(&Path, IpAddr); 2], segments: &[(usize, u16)]) {
    let raw = || Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255))).unwrap();
    let sockets = sides.map(|(netns, _)| run_in_netns(netns, raw).unwrap());
    let ends = sides.map(|(_, ip)| SocketAddr::new(ip, 0));
    for server_port in 1000..1000 + QUOTA.div_ceil(1000) as u16 {
        for &(sender, flags) in segments {
            let receiver = 1 - sender;
            let to = ends[receiver].into();
            let mut packet = packets::segment(ends[sender], ends[receiver], flags, &[]);
            for client_port in 2000..3000 {
                let ports = [client_port, server_port];
                packet[20..22].copy_from_slice(&ports[sender].to_be_bytes());
                packet[22..24].copy_from_slice(&ports[receiver].to_be_bytes());
                let _ = sockets[sender].send_to(&packet, &to);
            }
        }
    }
}

#[lab::test(full)]
fn a_full_table_refuses_new_connections_and_evicts_none() {
    if skip_on_docker("Docker has no policies") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = &lab.hosts();
    host.ok("docker network create net");
    let start = |name: &str, from: &str, to: &str| -> (PathBuf, IpAddr) {
        run(
            host,
            name,
            &format!("--network net -l 'pontoon.allow.from={from}' -l 'pontoon.allow.to={to}'"),
        );
        (
            netns(host, name),
            address(host, name, "net").parse().unwrap(),
        )
    };
    let (quiet, _) = start("quiet", "none", "any");
    let (busy, busy_ip) = start("busy", "none", "any");
    let (server, server_ip) = start("server", "any", "none");
    let (sink, sink_ip) = start("sink", "container busy", "none");
    let mut connections = Vec::new();
    for (client, port) in [(&quiet, 50051), (&busy, 50052)] {
        let to = SocketAddr::new(server_ip, port);
        connections.push(Connection::tcp(client, to, &server, to));
        connections.push(Connection::udp(client, to, &server, to));
    }
    expect("before the pressure", &connections, true);
    let connects = |client: &Path| connect_tcp(client, (server_ip, 50051).into()).is_some();
    let sides = [(busy.as_path(), busy_ip), (sink.as_path(), sink_ip)];

    // The daemon would remove the connections that have no socket.
    host.kill_daemon().unwrap();
    flood(sides, &[(CLIENT, SYN)]);
    wait_until(60, "handshakes fill no quota", || connects(&busy));
    expect("after a SYN flood", &connections, true);
    wait_until(120, "the busy container is refused", || {
        flood(sides, &[(CLIENT, SYN), (SERVER, SYN | ACK), (CLIENT, ACK)]);
        !connects(&busy)
    });
    wait_until(60, "the quiet container connects", || connects(&quiet));
    expect("with a full table", &connections, true);

    flood(sides, &[(CLIENT, RST)]);
    wait_until(60, "closed connections make room", || connects(&busy));
    expect("after the pressure", &connections, true);
    host.start_daemon().unwrap();
    wait_until(60, "the refusal is reported", || {
        let flows = host.ok(&format!("{} flows --dropped", binary().display()));
        println!("{flows}");
        flows
            .lines()
            .any(|line| line.contains("busy") && line.contains("full"))
    });
    drop(connections);
    lab.assert_clean();
}
