//! The host's own firewall.

use std::time::Duration;

use lab::Host;

use super::{Row, assert_holds, assert_holds_through_events, row, settle};
use crate::common::background::Background;
use crate::common::container::run;
use crate::common::flows::{flows, mounts, reach};
use crate::common::swarm::{CREATE_SERVICE, swarm_init};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, eventually_eq, is_docker, kernel_has_ipvs,
    share_busybox, skip_on_docker, start_daemon, wait_until,
};

/// A server with a container on port 8080 and a service on port 8081, and two clients.
struct Site {
    lab: TestLab,
    server: Host,
    friend: Host,
    stranger: Host,
}

impl Site {
    fn new() -> Self {
        let lab = TestLab::without_daemons(&[3]);
        let [server, friend, stranger] = lab.hosts();
        // A new namespace may take over this machine's setting.
        server.ok("sysctl net.ipv6.conf.all.forwarding=0");
        add_ipv6_addresses(&[&server, &friend, &stranger]);
        start_daemon(&server, &[]);
        share_busybox(std::slice::from_ref(&server));
        swarm_init(&server);
        let serve = format!("{} busybox {}", mounts(&[]), flows("serve"));
        server.ok(&format!(
            "docker run -d --name web --stop-timeout 0 -p 8080:80 -p 8080:80/udp {serve}"
        ));
        server.ok(&format!("{CREATE_SERVICE} --name site -p 8081:80 {serve}"));
        let site = Self {
            lab,
            server,
            friend,
            stranger,
        };
        settle(&table("open open open", "open open open"), || {
            site.observe()
        });
        site
    }

    /// The container by TCP and UDP, and the service: first by IPv4, then by IPv6.
    fn observe(&self) -> Vec<Row> {
        let mut addresses = vec![self.server.addr.to_string()];
        // Docker's services have no IPv6, and its proxy for containers is past the forward hook.
        addresses.extend((!is_docker()).then(|| "fd99::1".to_owned()));
        let targets = addresses.iter().flat_map(|at| {
            [("TCP", 8080), ("UDP", 8080), ("TCP", 8081)]
                .map(|(kind, port)| format!("{kind}={at}:{port}"))
        });
        let targets = Vec::from_iter(targets);
        let cell = |answer: String| {
            if answer == "closed" {
                answer
            } else {
                "open".into()
            }
        };
        let clients = [("friend", &self.friend), ("stranger", &self.stranger)];
        let rows = clients.map(|(name, host)| {
            (
                name,
                reach(host, None, &targets).into_iter().map(cell).collect(),
            )
        });
        rows.into()
    }

    /// Runs `ufw` with settings of its own.
    fn ufw(&self, commands: &[&str]) {
        let dir = self.server.dir().join("ufw");
        let commands = String::from_iter(commands.iter().map(|line| format!("ufw {line}; ")));
        self.server.ok(&format!(
            "[ -e {dir} ] || cp -a /etc/ufw {dir}; \
             unshare -m sh -ec 'mount --bind {dir} /etc/ufw; mount -t tmpfs run /run; {commands}'",
            dir = dir.display()
        ));
    }

    /// `stranger` has the cells for IPv4 and for IPv6.
    fn assert_holds(self, stranger: [&str; 2]) {
        let table = table(stranger[0], stranger[1]);
        settle(&table, || self.observe());
        assert_holds_through_events(&self.server, &["web".into()], &table, || self.observe());
        assert!(
            !self
                .server
                .sh("docker info")
                .stderr
                .contains("IPv6 clients")
        );
        self.lab.assert_clean();
    }
}

/// The friend always gets in.
fn table(ipv4: &str, ipv6: &str) -> [Row; 2] {
    let mut rows = [
        row("friend", "open open open open open open"),
        row("stranger", &format!("{ipv4} {ipv6}")),
    ];
    if is_docker() {
        rows.iter_mut().for_each(|(_, cells)| cells.truncate(3));
    }
    rows
}

const OPEN: &str = "open open open";
const CLOSED: &str = "closed closed closed";

fn site() -> Option<Site> {
    (!is_docker() || kernel_has_ipvs()).then(Site::new)
}

#[lab::test(full)]
fn an_own_table_decides_about_both_families() {
    let Some(site) = site() else { return };
    let new =
        "iifname eth0 ct state new meta l4proto { tcp, udp } ct original proto-dst { 8080, 8081 }";
    site.server.ok(&format!(
        "nft 'table inet own {{ chain forward {{ type filter hook forward priority filter - 10; \
         {new} ip saddr != {} drop; {new} ip6 saddr != fd99::2 drop; }}; }}'",
        site.friend.addr
    ));
    site.assert_holds([CLOSED, CLOSED]);
}

#[lab::test(full)]
fn docker_user_decides_about_both_families() {
    let Some(site) = site() else { return };
    let mut families = vec![("iptables", site.friend.addr.to_string())];
    families.extend((!is_docker()).then(|| ("ip6tables", "fd99::2".to_owned())));
    for (program, friend) in families {
        for port in [
            "-o docker0 -p tcp --dport 80",
            "-o docker_gwbridge -p tcp --dport 8081",
        ] {
            site.server.ok(&format!(
                "{program} -I DOCKER-USER -i eth0 ! -s {friend} {port} -j DROP"
            ));
        }
    }
    let only_udp = "closed open closed";
    site.assert_holds([only_udp, only_udp]);
}

#[lab::test(full)]
fn ufws_route_rules_decide_about_both_families() {
    let Some(site) = site() else { return };
    site.ufw(&[
        "logging off",
        "allow 8080",
        "allow 8081",
        &format!("route deny in on eth0 from {}", site.stranger.addr),
        "route deny in on eth0 from fd99::3",
        "--force enable",
    ]);
    if is_docker() {
        // Docker puts its own rules before those of ufw.
        return site.assert_holds([OPEN, OPEN]);
    }
    site.assert_holds([CLOSED, CLOSED]);
}

#[lab::test(full)]
fn ufws_input_rules_decide_about_both_families() {
    let Some(site) = site() else { return };
    site.ufw(&[
        "logging off",
        &format!("allow in on eth0 from {}", site.friend.addr),
        "allow in on eth0 from fd99::2",
        "--force enable",
    ]);
    if is_docker() {
        return site.assert_holds([OPEN, OPEN]);
    }
    site.assert_holds([CLOSED, CLOSED]);
}

/// Announces the sender as a default router, once.
const ADVERTISE: &str = "python3 -c 'from socket import *; s = socket(AF_INET6, SOCK_RAW, IPPROTO_ICMPV6); \
    s.setsockopt(IPPROTO_IPV6, IPV6_MULTICAST_HOPS, 255); s.sendto(bytes([134, 0, 0, 0, 64, 0, 7, 8]) + bytes(8), (\"ff02::1\", 0, 0, if_nametoindex(\"eth0\")))'";

#[lab::test(full)]
fn rules_for_only_ipv4_are_reported_and_the_host_keeps_its_router() {
    if skip_on_docker("Docker gives no such warning") {
        return;
    }
    let site = Site::new();
    let server = &site.server;
    let forwards = || server.ok("sysctl -n net.ipv6.conf.all.forwarding");
    let has_router = || server.ok("ip -6 route show default").contains("proto ra");
    wait_until(30, "the host has a router", || {
        site.friend.sh(ADVERTISE);
        has_router()
    });
    let warns = || {
        server
            .sh("docker info")
            .stderr
            .contains("IPv4 rules of the firewall's chain DOCKER-USER")
    };
    assert!(!warns());

    server.ok("iptables -I DOCKER-USER -i eth0 -j DROP");
    eventually_eq(30, true, warns);
    let doctor = server.sh(&format!("{} doctor", binary().display())).stdout;
    assert!(doctor.contains("count as unknown clients"), "{doctor}");
    assert_eq!(forwards(), "0");

    server.ok("iptables -F DOCKER-USER && ip6tables -I DOCKER-USER -s fd99::3 -j DROP");
    settle(&table(OPEN, CLOSED), || site.observe());
    assert!(!warns());
    assert_eq!(forwards(), "1");
    assert!(has_router());
    // A router also has the first address of its subnet.
    assert_eq!(
        reach(&site.stranger, None, &["UDP=fd99:::8080".into()]),
        ["closed"]
    );
    // A saved ruleset can be loaded.
    server.ok("rules=$(nft list table ip6 pontoon-relay) && echo \"$rules\" | unshare -n nft -f -");

    // The host forwards nothing else.
    site.stranger.ok("ip address add fd98::3/64 dev eth0 nodad");
    server.ok("ip route add fd98::/64 dev eth0 && ip6tables -F DOCKER-USER && ip6tables -I DOCKER-USER -s fd97::/64 -j DROP");
    site.friend
        .ok("sysctl net.ipv6.conf.eth0.accept_redirects=0 && ip route add fd98::/64 via fd99::1");
    let _target = Background::start(&site.stranger, &flows("serve"));
    let direct = ["TCP=fd99::3:80".to_owned()];
    wait_until(30, "the other host answers", || {
        reach(&site.friend, None, &direct) != ["closed"]
    });
    assert_eq!(
        reach(&site.friend, None, &["TCP=fd98::3:80".into()]),
        ["closed"]
    );
    site.lab.assert_clean();
}

#[lab::test(full)]
fn ipv4_rules_judge_ipv6_clients_where_the_firewall_has_none_for_them() {
    if skip_on_docker("Docker's proxy is past the forward hook") {
        return;
    }
    let site = Site::new();
    let server = &site.server;
    let targets = ["TCP=fd99::1:8080", "UDP=fd99::1:8080", "TCP=fd99::1:8081"].map(String::from);
    let closed_ports = || {
        let answers = reach(&site.stranger, None, &targets);
        answers.iter().filter(|answer| *answer == "closed").count()
    };
    eventually_eq(60, 0, closed_ports);
    for answer in reach(&site.stranger, None, &targets) {
        assert!(answer.contains("240.6."), "{answer}");
    }
    for chain in ["DOCKER-USER", "INPUT"] {
        let new = format!("{chain} -i eth0 -m conntrack --ctstate NEW");
        server.ok(&format!("iptables -A {new} ! -s 198.18.0.0/15 -j DROP"));
        eventually_eq(60, 3, closed_ports);
        server.ok(&format!("iptables -I {new} -s 240.6.0.0/16 -j RETURN"));
        eventually_eq(60, 0, closed_ports);
        server.ok(&format!("iptables -F {chain}"));
    }
    site.lab.assert_clean();
}

const KEEP_STRANGER_OUT: &str = "table ip6 own { chain forward { type filter hook forward priority -10; ct state new ip6 saddr fd99::3 drop; }; }";

/// Sends one datagram from a fixed port, and returns whether it is answered in time.
fn is_answered(client: &Host, bytes: usize, seconds: u32) -> bool {
    let printed = client.sh(&format!(
        "python3 -c 'from socket import *; s = socket(AF_INET6, SOCK_DGRAM); s.bind((\"\", {bytes})); s.connect((\"fd99::1\", 8080)); \
         s.settimeout({seconds}); s.send(bytes({bytes})); print(s.recv(200))'"
    ));
    !printed.stdout.is_empty()
}

#[lab::test(full)]
fn a_reload_of_the_firewall_lets_no_ipv6_stranger_in() {
    if skip_on_docker("Docker's proxy is past the forward hook") {
        return;
    }
    let site = Site::new();
    let server = &site.server;
    let filtered = table(OPEN, CLOSED);
    server.ok(&format!("nft '{KEEP_STRANGER_OUT}'"));
    settle(&filtered, || site.observe());

    // The daemon sees the moment without rules, and is away when they return.
    server.ok("nft delete table ip6 own");
    settle(&table(OPEN, OPEN), || site.observe());
    std::thread::sleep(Duration::from_secs(3));
    server.kill_daemon().unwrap();
    server.ok(&format!("nft '{KEEP_STRANGER_OUT}'"));
    assert_holds("a reload in two steps", &filtered, || site.observe());

    server.ok(&format!("nft 'flush ruleset; {KEEP_STRANGER_OUT}'"));
    let closed = format!("{CLOSED} {CLOSED}");
    assert_eq!(site.observe()[1], row("stranger", &closed));
    // These flows get conntrack entries, so that no NAT chain sees their next datagrams.
    for client in [&site.friend, &site.stranger] {
        assert!(!is_answered(client, 1100, 2));
    }
    start_daemon(server, &[]);
    assert_holds("the daemon's start", &filtered, || site.observe());
    wait_until(60, "the friend's flow is served", || {
        is_answered(&site.friend, 1100, 2)
    });
    for _ in 0..3 {
        assert!(!is_answered(&site.stranger, 1100, 2));
    }
    site.lab.assert_clean();
}

#[lab::test(full)]
fn forward_rules_close_no_port_to_other_ipv6_clients() {
    if skip_on_docker("Docker's proxy is past the forward hook") {
        return;
    }
    let site = Site::new();
    let server = &site.server;
    server.ok(&format!("nft '{KEEP_STRANGER_OUT}'"));
    settle(&table(OPEN, CLOSED), || site.observe());
    let closed_ports = |client: &Host, at: &str| {
        let targets = [("TCP", 8080), ("UDP", 8080), ("TCP", 8081)];
        let targets = targets.map(|(kind, port)| format!("{kind}={at}:{port}"));
        let answers = reach(client, None, &targets);
        answers.iter().filter(|answer| *answer == "closed").count()
    };

    assert!(
        is_answered(&site.friend, 4000, 30),
        "a fragmented first datagram"
    );
    assert!(!is_answered(&site.stranger, 4000, 2));

    for at in ["::1", "fd99::1"] {
        eventually_eq(60, 0, || closed_ports(server, at));
    }
    server.ok("nft 'table ip6 web { chain in { type nat hook prerouting priority dstnat; tcp dport 80 redirect to 8080; }; }'");
    wait_until(60, "the user's own redirect is served", || {
        reach(&site.friend, None, &["TCP=fd99::1:80".into()]) != ["closed"]
    });

    server.ok("nft 'table ip6 vpn { chain out { type nat hook postrouting priority srcnat; ip6 saddr fd99::2 snat to fd99::1; }; }'");
    eventually_eq(60, 0, || closed_ports(&site.friend, "fd99::1"));
    let mac = site
        .friend
        .ok("ip -j link show eth0 | jq -r '.[0].address'");
    server.ok(&format!(
        "nft 'table ip6 macs {{ chain in {{ type filter hook input priority 0; ct state new ether saddr {mac} drop; }}; }}'"
    ));
    // A client that draws the port of an earlier flow would not count as new.
    server.ok("conntrack -F");
    assert_eq!(closed_ports(&site.friend, "fd99::1"), 3);
    assert!(!is_answered(&site.friend, 4100, 2));
    server.ok("nft delete table ip6 macs");

    let link_local = |host: &Host| {
        host.ok(
            "ip -j -6 address show dev eth0 scope link | jq -r '.[0].addr_info[].local // empty'",
        )
    };
    server.ok(&format!(
        "nft add rule ip6 own forward ip6 saddr {} drop",
        link_local(&site.stranger)
    ));
    let at = format!("{}%eth0", link_local(server));
    eventually_eq(60, 0, || closed_ports(&site.friend, &at));
    assert_eq!(closed_ports(&site.stranger, &at), 3);

    // This bridge can have no IPv6 route.
    server.ok("docker network create -o com.docker.network.driver.mtu=1200 narrow");
    server.ok(&format!(
        "docker run -d --stop-timeout 0 --network narrow -p 8082:80 {} busybox {}",
        mounts(&[]),
        flows("serve")
    ));
    wait_until(60, "a port without the detour is served", || {
        reach(&site.friend, None, &["TCP=fd99::1:8082".into()]) != ["closed"]
    });
    let warnings = server.sh("docker info").stderr;
    assert!(
        warnings.contains("do not pass the firewall's forward rules"),
        "{warnings}"
    );

    // An output rule that marks all packets also marks the copies of fragments.
    server.ok(
        "nft 'table ip6 marks { chain out { type route hook output priority mangle; meta mark set 1; }; \
         chain in { type filter hook input priority 0; iif lo ip6 saddr fd99::3 counter; }; }'",
    );
    assert!(!is_answered(&site.stranger, 5000, 2));
    wait_until(60, "the friend's repeated datagram is answered", || {
        is_answered(&site.friend, 1200, 2)
    });
    let counted = server.ok("nft list chain ip6 marks in");
    assert!(counted.contains("packets 0 "), "{counted}");
    site.lab.assert_clean();
}

#[lab::test(full)]
fn rules_that_treat_the_families_differently_are_reported() {
    if skip_on_docker("Docker gives no such warning") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    run(&host, "web", "-p 8080:80");
    let after = |command: &str, expected: &[&str]| {
        host.ok(command);
        wait_until(90, &format!("`{command}` leads to {expected:?}"), || {
            let info = host.sh("docker info").stderr;
            let warnings = Vec::from_iter(info.lines().filter(|l| l.contains("IPv6 clients")));
            let mut pairs = warnings.iter().zip(expected);
            warnings.len() == expected.len() && pairs.all(|(line, part)| line.contains(part))
        });
    };
    let chain = "chain forward { type filter hook forward priority 0;";
    after(
        &format!(
            "nft 'table inet own {{ {chain} ip daddr 172.16.0.0/12 drop; ip6 daddr fd00::/7 drop; \
             ip6 daddr {{ fd01::1, fd02::1 }} drop; meta nfproto ipv6 ct state invalid drop; }}; }}'"
        ),
        &["IPv4 rules of the firewall's table own"],
    );
    after(
        "nft add rule inet own forward ip6 daddr 100::6:0:0/96 drop",
        &[],
    );
    after(
        &format!(
            "nft 'table ip6 strict {{ {chain} policy drop; ct state established,related accept; \
             ct state vmap {{ established : accept }}; iifname docker0 accept; }}; }}'"
        ),
        &["table strict drops their first packets"],
    );
    after(
        "nft add rule ip6 strict forward 'ip6 daddr { 100::6:0:0/96, fd00::/8 } accept'",
        &[],
    );
    after(
        "iptables-legacy -A FORWARD -i eth0 -j DROP",
        &["IPv4 rules of the firewall's chain FORWARD"],
    );
    after("ip6tables -A FORWARD -i eth0 -j DROP", &[]);
    lab.assert_clean();
}
