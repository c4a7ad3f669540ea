//! The host's own firewall.

use lab::Host;

use super::{Row, assert_holds_through_events, row, settle};
use crate::common::background::Background;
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
fn ufws_input_rules_still_decide_about_relayed_clients() {
    let Some(site) = site() else { return };
    site.ufw(&[
        "logging off",
        "allow in on eth0 from fd99::2",
        "--force enable",
    ]);
    site.assert_holds([OPEN, CLOSED]);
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
            .contains("chain DOCKER-USER may close only for IPv4")
    };
    assert!(!warns());

    server.ok("iptables -I DOCKER-USER -i eth0 -j DROP");
    eventually_eq(30, true, warns);
    let doctor = server.sh(&format!("{} doctor", binary().display())).stdout;
    assert!(doctor.contains("may close only for IPv4"), "{doctor}");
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

    // The host forwards nothing else, and a client that has to fragment gets in with its second datagram.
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
    site.friend.ok(
        "python3 -c 'from socket import *; from time import *; s = socket(AF_INET6, SOCK_DGRAM); s.connect((\"fd99::1\", 8080)); \
         s.settimeout(30); s.send(bytes(3000)); sleep(0.5); s.send(bytes(3000)); s.recv(200)'",
    );
    site.lab.assert_clean();
}
