//! Routes and rules inside a container.

use lab::Host;

use super::{Row, assert_holds_through_events, row, settle};
use crate::common::background::Background;
use crate::common::container::{pid, run};
use crate::common::dns_server::dig_short;
use crate::common::flows::{flows, mounts, reach};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, is_docker, kernel_has_ipvs, skip_on_docker, start_daemon, wait_until,
};

/// The options of a container that runs a VPN. `wg-quick` sets a sysctl.
const VPN: &str = "--cap-add NET_ADMIN --device /dev/net/tun --security-opt systempaths=unconfined \
                   --security-opt apparmor=unconfined --stop-timeout 0 --tmpfs /var/run -e PATH=/usr/sbin:/usr/bin:/bin";
const OPENVPN: &str = "openvpn --dev tun --verb 1";
const WG_QUICK: &str =
    "WG_QUICK_USERSPACE_IMPLEMENTATION=wireguard-go bash /usr/bin/wg-quick up /wg0.conf";
/// A private and a public key for each end, made for this test.
const KEYS: [[&str; 2]; 2] = [
    [
        "IBMlIHOTMftksUHSSuA++vhRx4rbDqy9MEoyMuC6a2c=",
        "lM6ARnqPXNOijEfFebwz6GRO68MoWLIiElXoqnnTtnw=",
    ],
    [
        "YMxR8+KxqWDYUq+QZpPLuIbTsgpbOrvn08AMOOl88G4=",
        "UXR0UdPLMzJ+Tkc5jhKDSyKP4BTnoM39l0HNMOv5oiA=",
    ],
];

/// Returns a command that brings up `wg0` at one of the two ends.
fn wireguard(end: usize, peer: &str) -> String {
    let (private, public) = (KEYS[end][0], KEYS[1 - end][1]);
    let address = end + 1;
    format!(
        "printf \"[Interface]\\nPrivateKey={private}\\nAddress=10.99.1.{address}/24\\nListenPort=51820\\nMTU=1300\\n\
         [Peer]\\nPublicKey={public}\\n{peer}\" >/wg0.conf && {WG_QUICK}"
    )
}

/// Runs the servers of both VPNs. They answer all connections through the tunnels themselves.
fn run_provider(host: &Host) {
    let redirect = "nft \"table ip vpn { chain in { type nat hook prerouting priority dstnat; ip saddr 10.99.0.0/16 redirect; }; }\"";
    host.ok(&format!(
        "docker run -d -h vpn -p 1194:1194/udp -p 51820:51820/udp {VPN} {} busybox sh -ec \
         '{redirect}; {}; {OPENVPN} --ifconfig 10.99.0.1 10.99.0.2 & exec {}'",
        mounts(&[]),
        wireguard(0, "AllowedIPs=10.99.1.2"),
        flows("serve"),
    ));
}

/// A service's task with the user's set-up.
struct User {
    name: &'static str,
    container: String,
    pid: String,
    port: u16,
    /// Its service's address.
    own: String,
}

#[lab::test(full, busy)]
fn a_containers_own_routes_and_rules_hold() {
    if is_docker() && !kernel_has_ipvs() {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let outside = lab.outside();
    h1.ok("docker network create -d overlay --attachable plain");
    h1.ok("docker network create -d overlay --attachable -o encrypted secret");
    let create = |name: &str, node: &str, options: &str| {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --hostname {name}-task --constraint node.hostname=={node} --network plain {options} {} busybox {}",
            mounts(&[]),
            flows("serve")
        ));
        // One at a time: in the virtual machine, dockerd would take minutes for the next command.
        wait_for_replicas(300, &h1, name, "1/1");
    };
    create("db", "h2", "--network secret");
    create("other", "h2", "");
    // The VPNs run in sidecars.
    let set_ups = [
        ("kill-switch", ""),
        ("wg-quick", ""),
        ("allow-list", "--cap-add NET_ADMIN"),
        ("proxy", "--cap-add NET_ADMIN"),
        (
            "nested-nat",
            "--cap-add NET_ADMIN --sysctl net.ipv4.ip_forward=1",
        ),
    ];
    for (port, (name, options)) in (8080..).zip(set_ups) {
        let ports = format!("-p {port}:80 -p {port}:80/udp");
        create(name, "h1", &format!("--network secret {ports} {options}"));
    }
    run_provider(&h2);
    run(&h2, "client", "--network plain --cap-add NET_ADMIN");
    let client = pid(&h2, "client");
    let _internet = Background::start_for(3000, &outside, &flows("serve"));
    let look_up = |host: &Host, pid: &str, name: &str| {
        let mut address = String::new();
        wait_until(60, "the name resolves", || {
            address = dig_short(host, pid, name);
            address.parse::<std::net::Ipv4Addr>().is_ok()
        });
        address
    };
    let users = Vec::from_iter((8080..).zip(set_ups).map(|(port, (name, _))| {
        let container = task_on(&h1, name);
        User {
            name,
            pid: pid(&h1, &container),
            container,
            port,
            own: look_up(&h2, &client, name),
        }
    }));
    let [db, secret_db, other] =
        ["db.plain", "db.secret", "other.plain"].map(|name| look_up(&h1, &users[0].pid, name));

    let sidecar = |user: &User, command: &str| {
        h1.ok(&format!(
            "docker run -d --name {}-vpn --network container:{} {VPN} {} busybox sh -ec '{command}'",
            user.name,
            user.container,
            mounts(&[])
        ))
    };
    let provider = h2.addr;
    sidecar(
        &users[0],
        &format!(
            "exec {OPENVPN} --remote {provider} --nobind --ifconfig 10.99.0.2 10.99.0.1 --redirect-gateway"
        ),
    );
    let peer = format!("AllowedIPs=0.0.0.0/0\\nEndpoint={provider}:51820");
    sidecar(
        &users[1],
        &format!("{}; exec sleep 1d", wireguard(1, &peer)),
    );
    let rules = |user: &User, chains: &str| {
        h1.ok(&format!(
            "docker exec {} /usr/sbin/nft 'table ip own {{ {chains} }}'",
            user.container
        ))
    };
    rules(
        &users[2],
        &format!(
            "chain out {{ type filter hook output priority 0; policy drop; ct state established accept; \
             ip daddr {{ 127.0.0.11, {db}, {secret_db} }} accept; }};"
        ),
    );
    rules(
        &users[3],
        &format!(
            "chain out {{ type nat hook output priority -100; ip daddr {other} redirect; }}; chain own_marks {{ type route hook output priority -151; tcp sport 80 meta mark set 1; }};"
        ),
    );
    rules(
        &users[4],
        &format!(
            "chain in {{ type nat hook prerouting priority -100; tcp dport 81 dnat to {other}:80; }}; \
             chain out {{ type nat hook postrouting priority 100; ct status dnat masquerade; }};"
        ),
    );

    let outgoing = [
        format!("TCP={db}:80"),
        format!("UDP={db}:80"),
        format!("TCP={secret_db}:80"),
        format!("TCP={other}:80"),
        format!("TCP={}:80", outside.addr),
    ];
    let observe_user = |user: &User| -> Row {
        let port = user.port;
        let published = [
            format!("TCP={}:{port}", h1.addr),
            format!("TCP={}:{port}", h2.addr),
            format!("UDP={}:{port}", h2.addr),
        ];
        let routed = [80, 81].map(|port| format!("TCP={}:{port}", user.own));
        let answers = [
            reach(&h1, Some(&user.pid), &outgoing),
            reach(&h2, Some(&client), &routed),
            reach(&outside, None, &published),
        ];
        let server =
            |answer: &String| match answer.split(' ').next().unwrap().trim_end_matches("-task") {
                name if name == user.name => "own".to_owned(),
                name @ ("db" | "other" | "vpn" | "closed") => name.to_owned(),
                _ => "clear".to_owned(),
            };
        (user.name, answers.concat().iter().map(server).collect())
    };
    let observe = || {
        std::thread::scope(|scope| {
            let rows = Vec::from_iter(users.iter().map(|user| scope.spawn(|| observe_user(user))));
            Vec::from_iter(rows.into_iter().map(|row| row.join().unwrap()))
        })
    };
    // To db by TCP, by UDP and encrypted; to the other service; to the internet.
    // From a container to ports 80 and 81. From outside through its own node, and through another by TCP and UDP.
    let mut table = [
        row(
            "kill-switch",
            "db db db other  vpn     own closed  own own own",
        ),
        row(
            "wg-quick",
            "   db db db other  vpn     own closed  own own own",
        ),
        row(
            "allow-list",
            " db db db closed closed  own closed  own own own",
        ),
        row(
            "proxy",
            "      db db db own    clear   own closed  own own own",
        ),
        row(
            "nested-nat",
            " db db db other  clear   own other   own own own",
        ),
    ];
    settle(&table, observe);
    h1.ok("docker kill kill-switch-vpn");
    table[0].1[4] = "closed".into();
    let containers = Vec::from_iter(users.iter().map(|user| user.container.clone()));
    assert_holds_through_events(&h1, &containers, &table, observe);
    for user in &users {
        assert_eq!(dig_short(&h1, &user.pid, "db.plain"), db, "{}", user.name);
    }
    h1.ok("docker rm -f kill-switch-vpn wg-quick-vpn");
    lab.without_audit("the containers' own rules drop its packets")
        .assert_clean();
}

/// All that a container can change itself.
fn network_of(host: &Host, pid: &str) -> String {
    host.ok(&format!(
        "nsenter -t {pid} -n sh -c 'ip -br link; ip -4 -br address; ip -4 route; ip rule; sysctl -ar disable_ipv6'"
    ))
}

#[lab::test(full)]
fn a_container_that_may_change_its_network_keeps_its_changes() {
    if skip_on_docker("Docker's connect fails if the container has replaced its default route") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    host.ok("for name in a b c d; do docker network create $name || exit; done");
    let changes = "ip route replace default dev lo; ip link del eth1; ip link set eth2 down; ip link set eth2 name lan";
    let mut changed = Vec::new();
    for (name, options) in [
        ("admin", "--cap-add NET_ADMIN"),
        ("by-sidecar", ""),
        ("by-exec", ""),
    ] {
        run(&host, name, &format!("--network b {options}"));
        host.ok(&format!(
            "docker network connect c {name} && docker network connect d {name}"
        ));
        let command = match name {
            "admin" => format!("exec {name}"),
            "by-exec" => format!("exec --privileged {name}"),
            _ => format!("run --rm --network container:{name} --cap-add NET_ADMIN busybox"),
        };
        host.ok(&format!("docker {command} sh -ec '{changes}'"));
        let pid = pid(&host, name);
        changed.push((name, network_of(&host, &pid), pid));
    }
    // A container without the right keeps its repair.
    run(&host, "plain", "--network b");
    let plain = pid(&host, "plain");
    let assert_only_plain_is_repaired = || {
        host.ok(&format!("nsenter -t {plain} -n ip route del default"));
        wait_until(30, "the route is repaired", || {
            network_of(&host, &plain).contains("default via")
        });
        for (name, network, pid) in &changed {
            assert_eq!(network_of(&host, pid), *network, "{name}");
        }
    };
    assert_only_plain_is_repaired();
    host.kill_daemon().unwrap();
    start_daemon(&host, &[]);
    assert_only_plain_is_repaired();
    // The network `a` would give the default route.
    for (name, ..) in &changed {
        host.ok(&format!("docker network connect a {name}"));
        let routes = host.ok(&format!("docker exec {name} ip route"));
        assert!(routes.starts_with("default dev lo"), "{name}: {routes}");
        host.ok(&format!("docker network disconnect a {name}"));
    }
    assert_only_plain_is_repaired();
    host.ok("docker rm -f admin by-sidecar by-exec");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_containers_sysctl_gives_no_link_local_address_to_a_link_with_only_ipv4() {
    if skip_on_docker("Docker 20.10 sets the sysctl after the links") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    for options in ["", "--cap-add NET_ADMIN"] {
        let values = host.ok(&format!(
            "docker run --rm {options} --sysctl net.ipv6.conf.all.disable_ipv6=0 busybox \
             sysctl -n net.ipv6.conf.all.disable_ipv6 net.ipv6.conf.eth0.disable_ipv6"
        ));
        assert_eq!(values, "0\n1", "{options}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_task_with_more_routes_than_the_daemon_reads_gets_nat() {
    if skip_on_docker("Docker's tasks never see their clients") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    let outside = lab.outside();
    host.ok(&format!(
        "{CREATE_SERVICE} --name router --cap-add NET_ADMIN -p 8080:80 {} busybox {}",
        mounts(&[]),
        flows("serve")
    ));
    let answer = || reach(&outside, None, &[format!("TCP={}:8080", host.addr)]).remove(0);
    wait_until(60, "the task sees its client", || {
        answer().ends_with(&format!(" {}", outside.addr))
    });
    let pid = pid(&host, &task_on(&host, "router"));
    // The new link makes the daemon read the routes.
    host.ok(&format!(
        r#"awk 'BEGIN {{ for (n = 0; n <= 10000; n++) print "route add blackhole 11.0." int(n / 256) "." n % 256
                        print "link add other type bridge" }}' | nsenter -t {pid} -n ip -batch -"#
    ));
    wait_until(10, "the client is behind NAT", || {
        answer().contains(" 10.0.0.")
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn published_ports_follow_a_tasks_own_routes() {
    if skip_on_docker("Docker's tasks never see their clients") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    let outside = lab.outside();
    let changes = [
        "ip route add 0.0.0.0/1 dev lo; ip route add 128.0.0.0/1 dev lo",
        // It diverts only a sixteenth of the clients.
        "ip route add 192.0.0.0/4 dev lo",
        "ip rule add from all table 7",
        "ip route del default",
        // Both delete the route for answers through other nodes.
        "ip link set eth0 down; ip link set eth0 up",
        "ip route flush table 112",
    ];
    let ports = 8080..8080 + changes.len();
    for port in ports.clone() {
        host.ok(&format!(
            "{CREATE_SERVICE} --name s{port} --cap-add NET_ADMIN -p {port}:80 {} busybox {}",
            mounts(&[]),
            flows("serve")
        ));
    }
    let answer = |port| reach(&outside, None, &[format!("TCP={}:{port}", host.addr)]).remove(0);
    let sees_client = |port| answer(port).ends_with(&format!(" {}", outside.addr));
    let change = |port, command: &str| {
        let task = task_on(&host, &format!("s{port}"));
        host.ok(&format!("docker exec {task} sh -ec '{command}'"));
    };
    for port in ports.clone() {
        wait_until(60, "the task sees its client", || sees_client(port));
        change(
            port,
            "ip route add 10.8.0.0/16 dev lo; ip route add 224.0.0.0/4 dev lo; ip route add blackhole 11.0.0.1",
        );
    }
    host.kill_daemon().unwrap();
    start_daemon(&host, &[]);
    for (port, command) in ports.zip(changes) {
        assert!(sees_client(port), "{port}");
        change(port, command);
        wait_until(10, command, || answer(port).contains(" 10.0.0."));
    }
    lab.without_audit("the containers' own routes drop its packets")
        .assert_clean();
}

#[lab::test(full)]
fn a_rule_for_a_private_range_admits_no_client_behind_nat() {
    if skip_on_docker("policies are Pontoon's") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    let outside = lab.outside();
    let services = [("private", 8080, "10.0.0.0/8"), ("open", 8081, "outside")];
    for (name, port, who) in services {
        host.ok(&format!(
            "{CREATE_SERVICE} --name {name} --cap-add NET_ADMIN -p {port}:80 -l pontoon.allow.from={who} {} busybox {}",
            mounts(&[]),
            flows("serve")
        ));
        wait_for_replicas(60, &host, name, "1/1");
    }
    let answer = |port| reach(&outside, None, &[format!("TCP={}:{port}", host.addr)]).remove(0);
    wait_until(60, "the task answers", || answer(8081) != "closed");
    assert_eq!(answer(8080), "closed");
    for (name, ..) in services {
        let task = task_on(&host, name);
        host.ok(&format!("docker exec {task} ip route del default"));
    }
    wait_until(10, "clients are translated", || {
        answer(8081).contains(" 10.0.0.")
    });
    assert_eq!(answer(8080), "closed");
    host.ok("docker service update -d --label-add pontoon.allow.from=10.0.0.0/24 private");
    wait_until(10, "the ingress network is admitted", || {
        answer(8080).contains(" 10.0.0.")
    });
    lab.without_audit("the containers' own routes drop its packets")
        .assert_clean();
}
