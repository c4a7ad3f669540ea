//! Packets that a host forwards, and its loopback addresses.

use lab::Host;

use crate::common::background::Background;
use crate::common::container::{can_ping, pid, run};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, connect, eventually_eq, skip_on_docker,
    start_daemon, wait_until,
};

const NO_FORWARDING: &str = "sysctl -w net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0";

/// A host, a neighbour that uses it as a router, and a machine behind it:
///
/// ```text
///   neighbour ── eth0 ──────── host ── plain ───────── private   "ipv4", "ipv6"
///             ── bridge left ──      ── bridge right ──          "bridges"
///             ── bridge left ───────────────────────────         "bridged": needs no routing
/// ```
fn crossing() -> (TestLab, Host, Host) {
    let lab = TestLab::without_daemons(&[3]);
    let [host, neighbour, private] = lab.hosts();
    add_ipv6_addresses(&[&host, &neighbour]);
    let (near, far) = (neighbour.netns(), private.netns());
    let (near, far) = (near.display(), far.display());
    host.ok(&format!(
        "set -e; {NO_FORWARDING}
         ip link add plain up type veth peer name plain netns {far}
         ip addr add 10.88.0.1/24 dev plain; ip addr add fd88::1/64 dev plain nodad
         ip link add left up type bridge; ip addr add 10.86.0.1/24 dev left
         ip link add right up type bridge; ip addr add 10.87.0.1/24 dev right
         ip link add near up master left type veth peer name left netns {near}
         ip link add far up master left type veth peer name left netns {far}
         ip link add far2 up master right type veth peer name right netns {far}"
    ));
    neighbour.ok(&format!(
        "set -e; ip link set left up; ip addr add 10.86.0.2/24 dev left; ip addr add 10.85.0.2/24 dev left
         ip route add 10.87.0.0/24 via 10.86.0.1
         ip route add 10.88.0.0/24 via {}; ip route add fd88::/64 via fd99::1",
        host.addr
    ));
    private.ok(
        "set -e; ip link set eth0 down; for link in plain left right; do ip link set $link up; done
         ip addr add 10.88.0.3/24 dev plain; ip addr add fd88::3/64 dev plain nodad
         ip addr add 10.85.0.3/24 dev left; ip addr add 10.87.0.3/24 dev right
         ip route add 10.86.0.0/24 via 10.87.0.1
         ip route add default via 10.88.0.1; ip -6 route add default via fd88::1",
    );
    (lab, host, neighbour)
}

/// The ways of [`crossing`] on which pings are answered.
fn open_ways(neighbour: &Host) -> String {
    neighbour.ok(
        "for way in bridged=10.85.0.3 bridges=10.87.0.3 ipv4=10.88.0.3 ipv6=fd88::3; do
           ping -c1 -W1 ${way#*=} >/dev/null && echo ${way%=*} &
         done | sort | xargs",
    )
}

#[lab::test(full)]
fn enabling_forwarding_does_not_make_the_host_a_router() {
    if skip_on_docker("the forwarding rules are Pontoon's") {
        return;
    }
    let (lab, host, neighbour) = crossing();
    let ways = || open_ways(&neighbour);
    let restart = |flags: &[&str]| {
        host.stop_daemon().unwrap();
        start_daemon(&host, flags);
    };
    start_daemon(&host, &["--ip-forward-no-drop"]);
    host.ok("docker network create --ipv6 --subnet fd66::/64 six");
    eventually_eq(10, "bridged bridges ipv4 ipv6".into(), ways);

    // A later daemon knows who enabled forwarding, although it finds no rules.
    host.stop_daemon().unwrap();
    host.ok("nft flush ruleset");
    start_daemon(&host, &[]);
    assert_eq!(ways(), "bridged");
    host.import_busybox().unwrap();
    run(&host, "c1", "--network six");
    for outside in ["10.88.0.3", "fd88::3"] {
        wait_until(5, outside, || can_ping(&host, "c1", outside));
    }
    // Forwarding outlasts the networks and the daemon, and so do the rules.
    host.ok("docker rm -f c1 && docker network rm six");
    restart(&[]);
    host.stop_daemon().unwrap();
    assert_eq!(ways(), "bridged");
    start_daemon(&host, &["--ip-forward-no-drop"]);
    eventually_eq(5, "bridged bridges ipv4 ipv6".into(), ways);

    // Each family counts for itself: the administrator enables IPv6 while the daemon runs.
    host.stop_daemon().unwrap();
    let (program, exec_root) = (binary(), host.dir().join("exec"));
    let (program, exec_root) = (program.display(), exec_root.display());
    host.ok(&format!("{program} network clear --exec-root {exec_root}"));
    assert_eq!(ways(), "bridged");
    start_daemon(&host, &[]);
    host.ok("sysctl -w net.ipv6.conf.all.forwarding=1");
    host.ok("docker network create --ipv6 --subnet fd66::/64 six");
    eventually_eq(5, "bridged ipv6".into(), ways);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_router_stays_one_and_the_plugin_makes_none() {
    if skip_on_docker("the forwarding rules are Pontoon's") {
        return;
    }
    let (lab, host, neighbour) = crossing();
    let ways = || open_ways(&neighbour);
    host.ok("sysctl -w net.ipv4.ip_forward=1");
    start_daemon(&host, &[]);
    eventually_eq(5, "bridged bridges ipv4".into(), ways);
    host.stop_daemon().unwrap();

    host.ok(NO_FORWARDING);
    let dir = host.dir().join("plugin").display().to_string();
    let plugin = Background::start(
        &host,
        &format!(
            "{} plugin --socket {dir}.sock --data-root {dir}-data --exec-root {dir}-run --pidfile {dir}.pid",
            binary().display()
        ),
    );
    wait_until(20, "the plugin is ready", || {
        plugin.output().contains("plugin is ready")
    });
    // Any bridge may be one of Docker's.
    assert_eq!(ways(), "bridged bridges");
    drop(plugin);
    lab.without(&host).assert_clean();
}

/// Sends datagrams to a closed port in frames of its own, as a container with `NET_RAW` can.
const FORGER: &str = r#"
import socket, struct, sys
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
link.bind(("eth0", 0))
macs = bytes.fromhex(sys.argv[1].replace(":", "")) + link.getsockname()[4]
own, gateway = "172.17.0.2", "172.17.0.1"
for source, to in (own, "127.0.0.1"), ("127.0.0.2", gateway), (own, gateway):
    addresses = socket.inet_aton(source) + socket.inet_aton(to)
    header = lambda total: struct.pack("!HHIBBH", 0x4500, 28, 0, 64, 17, total) + addresses
    packet = header(-sum(struct.unpack("!10H", header(0))) % 0xffff) + struct.pack("!4H", 9, 9, 8, 0)
    for tags in ([""] if (source, to) == (own, gateway) else ["", "81000000", "8100000081000000", "88a8000088a80000"]):
        link.send(macs + bytes.fromhex(tags + "0800") + packet)
"#;

#[lab::test(full)]
fn containers_never_reach_the_hosts_loopback() {
    if skip_on_docker("the forwarding rules are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [host] = lab.hosts();
    host.ok("sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0");
    start_daemon(&host, &["--bip=172.17.0.1/16"]);
    host.import_busybox().unwrap();
    host.ok("docker run -d --name c1 -p 127.0.0.1:8080:80 busybox nc -ll -p 80 -e echo web");
    let script = host.dir().join("forger.py");
    std::fs::write(&script, FORGER).unwrap();
    let forge = format!(
        "nsenter -t {} -n python3 {} $(ip -br link show docker0 | awk '{{print $3}}')",
        pid(&host, "c1"),
        script.display()
    );
    // One datagram is an honest one, to the gateway.
    let arrivals = || {
        let count = || host.ok("awk '/^Udp: [0-9]/ {print $3}' /proc/net/snmp");
        let count = || count().parse::<u32>().unwrap();
        let before = count();
        host.ok(&forge);
        count() - before
    };
    let with_and_without_br_netfilter = |check: &dyn Fn()| {
        for value in [0, 1] {
            host.ok(&format!(
                "sysctl -e -w net.bridge.bridge-nf-call-iptables={value}"
            ));
            check();
        }
    };
    with_and_without_br_netfilter(&|| {
        eventually_eq(5, "web".into(), || connect(&host, "127.0.0.1 8080"));
        assert_eq!(arrivals(), 1);
    });
    host.stop_daemon().unwrap();
    assert_eq!(connect(&host, "127.0.0.1 8080"), "web");
    host.ok("nft flush ruleset");
    with_and_without_br_netfilter(&|| assert_eq!(arrivals(), 1));

    // This is the bridge as release 16a60e5 leaves it. All forged datagrams arrive.
    host.ok("tc qdisc del dev docker0 clsact");
    assert_eq!(arrivals(), 9);
    host.start_daemon().unwrap();
    assert_eq!(connect(&host, "127.0.0.1 8080"), "web");
    host.stop_daemon().unwrap();
    host.ok("nft flush ruleset");
    assert_eq!(arrivals(), 1);
    host.start_daemon().unwrap();
    lab.assert_clean();
}
