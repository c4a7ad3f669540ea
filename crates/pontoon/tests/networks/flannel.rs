//! `pontoon subnet` in place of flanneld: hosts lease subnets through a real etcd and reach each other's containers.

use std::collections::BTreeSet;

use lab::Host;
use serde_json::{Value, json};

use crate::common::background::{Background, PingMonitor};
use crate::common::container::{
    address, address_v6, can_ping, can_ping_v6, can_ping_with_size, pid, run, unclaimed_datagrams,
};
use crate::common::etcd::Etcd;
use crate::common::timers::measure_paths_often;
use crate::common::vpn::start_vpn;
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, eventually_eq, skip_on_docker, start_daemon,
    wait_until,
};

const PREFIX: &str = "/coreos.com/network";
const LEASES: &str = "/coreos.com/network/subnets";

/// `pontoon subnet` on one host.
struct Agent {
    host: Host,
    process: Option<Background>,
    flags: String,
}

impl Agent {
    /// Starts the agent and waits until it has a subnet.
    fn start(host: &Host, etcd: &Etcd, flags: &str) -> Self {
        let dir = host.dir().display().to_string();
        let url = etcd.url();
        let flags = format!(
            "--etcd-endpoints={url} --subnet-file={dir}/flannel/subnet.env --docker-opts={dir}/docker_opts.env {flags}"
        );
        let mut agent = Self {
            host: host.clone(),
            process: None,
            flags,
        };
        agent.start_again();
        agent
    }

    fn start_again(&mut self) {
        let file = self.host.dir().join("docker_opts.env");
        let _ = std::fs::remove_file(&file);
        let line = format!("{} subnet {}", binary().display(), self.flags);
        self.process = Some(Background::start(&self.host, &line));
        wait_until(20, "the agent has a subnet", || {
            let status = self.process.as_mut().unwrap().status();
            assert_eq!(status, None, "{}", self.log());
            file.exists()
        });
    }

    /// Sends SIGTERM and waits.
    fn stop(&mut self) {
        let process = self.process.as_mut().unwrap();
        self.host.ok(&format!("pkill -TERM -P {}", process.id()));
        wait_until(5, "the agent stops", || process.status().is_some());
        self.process = None;
    }

    fn log(&self) -> String {
        self.process
            .as_ref()
            .map(Background::output)
            .unwrap_or_default()
    }

    /// A variable of `subnet.env`.
    fn variable(&self, name: &str) -> String {
        let file = self.host.dir().join("flannel/subnet.env");
        self.host
            .ok(&format!(". {} && echo ${name}", file.display()))
    }

    /// Gives the host the first address of its subnet, as if a container had it.
    fn take_address(&self) -> String {
        let subnet = self.variable("FLANNEL_SUBNET");
        let (address, _) = subnet.split_once('/').unwrap();
        self.host
            .ok(&format!("ip addr replace {address}/32 dev lo"));
        address.into()
    }

    /// `pontoon drift` or `pontoon doctor`.
    fn ask(&self, command: &str) -> lab::Output {
        let socket = self.host.dir().join("flannel/subnet.sock");
        self.host.sh(&format!(
            "{} {command} -H unix://{}",
            binary().display(),
            socket.display()
        ))
    }

    /// The key of the host's lease.
    fn key(&self) -> String {
        let subnet: ipnet::Ipv4Net = self.variable("FLANNEL_SUBNET").parse().unwrap();
        format!("{LEASES}/{}-{}", subnet.network(), subnet.prefix_len())
    }

    /// Starts the engine with the options that the agent has written.
    fn start_engine(&self, more: &[&str]) {
        let options = std::fs::read_to_string(self.host.dir().join("docker_opts.env")).unwrap();
        let all = options
            .lines()
            .find_map(|line| line.strip_prefix("DOCKER_OPTS="))
            .unwrap();
        let mut flags: Vec<&str> = all.trim_matches('"').split_whitespace().collect();
        flags.extend(more);
        start_daemon(&self.host, &flags);
        self.host.import_busybox().unwrap();
        run(&self.host, &format!("c-{}", self.host.name), "");
    }

    fn container(&self) -> String {
        format!("c-{}", self.host.name)
    }

    fn container_address(&self) -> String {
        address(&self.host, &self.container(), "bridge")
    }

    fn can_reach(&self, other: &Agent, size: u16) -> bool {
        can_ping_with_size(
            &self.host,
            &self.container(),
            &other.container_address(),
            size,
        )
    }
}

fn configure(etcd: &Etcd, config: &Value) {
    etcd.ctl(&format!("put {PREFIX}/config '{config}'"));
}

fn leases(etcd: &Etcd) -> BTreeSet<String> {
    let keys = etcd.ctl(&format!("get --prefix --keys-only {LEASES}"));
    keys.lines()
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The walkthrough of flannel's users: three hosts, one of them behind a router.
#[test]
fn containers_reach_each_other_by_leased_addresses() {
    if skip_on_docker("Docker 20.10 has no --bridge-accept-fwmark") {
        return;
    }
    let lab = TestLab::without_daemons(&[2, 1]);
    let hosts: [Host; 3] = lab.hosts();
    let mut etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan", "DirectRouting": true}}),
    );
    let mut agents: Vec<Agent> = std::thread::scope(|scope| {
        let server = &etcd;
        let start = |host| {
            scope.spawn(move || {
                Agent::start(
                    host,
                    server,
                    "--accept-fwmark=7 --ip-masq --subnet-lease-ttl=10",
                )
            })
        };
        let started: Vec<_> = hosts.iter().map(start).collect();
        started
            .into_iter()
            .map(|agent| agent.join().unwrap())
            .collect()
    });
    let keys: BTreeSet<String> = agents.iter().map(Agent::key).collect();
    assert_eq!(leases(&etcd), keys, "each host has a lease of its own");
    let lease: Value =
        serde_json::from_str(&etcd.ctl(&format!("get --print-value-only {}", agents[0].key())))
            .unwrap();
    assert_eq!(lease["PublicIP"], hosts[0].addr.to_string());
    assert_eq!(lease["BackendData"]["VNI"], 1);
    assert_eq!(agents[0].variable("FLANNEL_MTU"), "1450");

    std::thread::scope(|scope| {
        agents.iter().for_each(|agent| {
            drop(scope.spawn(move || agent.start_engine(&["--bridge-accept-fwmark=7"])))
        })
    });
    for from in &agents {
        for to in agents.iter().filter(|to| to.host.name != from.host.name) {
            // 1450 bytes with the headers of IP and ICMP.
            assert!(
                from.can_reach(to, 1422),
                "{} to {}",
                from.host.name,
                to.host.name
            );
        }
    }
    let routes = hosts[0].ok("ip route");
    assert_eq!(
        routes.matches("dev flannel.1 proto 112 onlink").count(),
        1,
        "{routes}"
    );

    // What others delete comes back.
    let [h1, h3] = [&agents[0], &agents[2]];
    h1.host.ok(
        "ip route del $(ip route | grep flannel.1) && ip neigh flush dev flannel.1 nud permanent",
    );
    wait_until(10, "routes are repaired", || h1.can_reach(h3, 56));

    // For agents of flannel that miss changes, a lease is written again after a while.
    let written = format!("get -w json {} | jq .kvs[0].version", agents[1].key());
    wait_until(15, "a lease is written again", || etcd.ctl(&written) == "2");

    // Everything works on without etcd, and the lease comes back if it was lost meanwhile.
    etcd.stop();
    assert!(h1.can_reach(h3, 56));
    etcd.start_again();
    let key = h1.key();
    etcd.ctl(&format!("del {key}"));
    wait_until(10, "a deleted lease is back", || {
        leases(&etcd).contains(&key)
    });
    assert!(h1.can_reach(h3, 56) && h3.can_reach(h1, 56));

    // A stopped agent leaves the routes, and gets the same subnet again.
    agents[0].stop();
    assert!(agents[0].can_reach(&agents[2], 56));
    agents[0].start_again();
    assert_eq!(agents[0].key(), key);

    // The subnet of a dead host is free after its time.
    let dead = agents.pop().unwrap();
    let dead_key = dead.key();
    drop(dead);
    wait_until(30, "the lease of a dead host expires", || {
        !leases(&etcd).contains(&dead_key)
    });
    let routes = || hosts[0].ok("ip route | grep -c flannel.1 || true");
    eventually_eq(5, "0".to_owned(), routes);
    drop(agents);
    lab.assert_clean();
}

/// The engine knows nothing of flannel but its subnet and MTU. `h3` is a stranger on the same link.
#[test]
fn bip_and_mtu_let_the_cluster_in_and_strangers_not() {
    if skip_on_docker("Docker 20.10 lets strangers' packets in") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let [h1, h2, stranger] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    let set_backend = |backend| {
        let config = json!({"Network": "10.5.0.0/16", "Backend": {"Type": backend}});
        configure(&etcd, &config);
    };
    set_backend("udp");
    h1.ok("sysctl -w net.ipv4.ip_forward=0");
    let mut agents = [&h1, &h2].map(|host| Agent::start(host, &etcd, ""));
    assert_eq!(h1.ok("sysctl -n net.ipv4.ip_forward"), "0", "no router");
    std::thread::scope(|scope| {
        for agent in &agents {
            scope.spawn(|| agent.start_engine(&[]));
        }
    });
    let (container, inside) = (agents[0].container(), agents[0].container_address());
    let pings = |from: &Host| from.sh(&format!("ping -c1 -W1 {inside}")).status == 0;
    // Datagrams to a closed port also show what arrives without an answer.
    let send = |from: &Host| from.ok(&format!("bash -c 'echo >/dev/udp/{inside}/9'"));
    let (mut expected, arrived) = (0, || unclaimed_datagrams(&h1, &container));
    stranger.ok(&format!("ip route add {inside} via {}", h1.addr));
    for backend in ["udp", "vxlan", "host-gw"] {
        if backend != "udp" {
            set_backend(backend);
            for agent in &mut agents {
                agent.stop();
                agent.start_again();
            }
        }
        wait_until(10, backend, || {
            pings(&h2) && agents[0].can_reach(&agents[1], 1400)
        });
        assert!(agents[1].can_reach(&agents[0], 1400), "{backend}");
        send(&stranger);
        if backend == "vxlan" {
            // With an address of the cluster but past the tunnel, and with its own through the tunnel.
            let forged = agents[1].variable("FLANNEL_SUBNET").replace(".1/24", ".99");
            let mac = h1.ok("ip -br link show flannel.1 | awk '{print $3}'");
            let host = h1.addr;
            stranger.ok(&format!(
                "ip addr add {forged}/32 dev lo && ip route replace {inside} via {host} src {forged}"
            ));
            send(&stranger);
            stranger.ok(&format!(
                "ip link add vx up type vxlan id 1 remote {host} dstport 8472 && \
                 ip neigh add {inside} lladdr {mac} dev vx && ip route replace {inside} dev vx src {}",
                stranger.addr
            ));
            send(&stranger);
            stranger.ok(&format!(
                "ip addr del {forged}/32 dev lo && ip route replace {inside} via {host}"
            ));
        }
        send(&h2);
        expected += 1;
        eventually_eq(10, expected.to_string(), arrived);
    }

    // Other networks stay closed.
    h1.ok("docker network create other");
    run(&h1, "other", "--network other");
    let other = address(&h1, "other", "other");
    h2.ok(&format!("ip route add {other} via {}", h1.addr));
    assert_ne!(h2.sh(&format!("ping -c1 -W1 {other}")).status, 0);

    // The routes count without the agent, until they go.
    agents[0].stop();
    h1.restart_daemon().unwrap();
    assert!(pings(&h2) && !pings(&stranger));
    h1.ok(&format!("ip route flush via {}", h2.addr));
    wait_until(5, "a former host is a stranger", || !pings(&h2));
    drop(agents);
    lab.assert_clean();
}

/// The daemon does all of it itself: IPv4 and IPv6, a reserved subnet, a login, and a start while etcd is down.
#[test]
fn a_daemon_leases_the_subnet_of_its_default_bridge() {
    if skip_on_docker("dockerd has no --subnet-lease") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    let mut etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({
            "Network": "10.5.0.0/16", "EnableIPv6": true, "IPv6Network": "fc00:5::/48", "Backend": {"Type": "vxlan"}
        }),
    );
    let reserved = "10.5.7.0-24&fc00:5:0:7::-64";
    let value = json!({"PublicIP": h1.addr});
    etcd.ctl(&format!("put '{LEASES}/{reserved}' '{value}'"));
    etcd.ctl("user add root:secret");
    etcd.ctl("auth enable");
    let flag = format!("--subnet-lease=etcd://{}:2379{PREFIX}", etcd.host.addr);
    for host in [&h1, &h2] {
        let file = host.dir().join("password").display().to_string();
        host.ok(&format!("umask 077; echo secret >{file}"));
        let file = format!("--subnet-lease-opt=kv.passwordfile={file}");
        let user = "--subnet-lease-opt=kv.username=root";
        start_daemon(host, &[&flag, user, &file]);
        host.import_busybox().unwrap();
        run(host, "c1", "");
    }
    let address_of = |host| {
        (
            address(host, "c1", "bridge"),
            address_v6(host, "c1", "bridge"),
        )
    };
    assert_eq!(address_of(&h1), ("10.5.7.2".into(), "fc00:5:0:7::2".into()));
    let (v4, v6) = address_of(&h2);
    // The headers of a tunnel over IPv6 are longer.
    assert!(can_ping_with_size(&h1, "c1", &v4, 1450 - 28));
    assert!(can_ping_v6(&h1, "c1", &v6, 1430 - 48));
    h1.ok("nft list ruleset | unshare --net nft -f -");
    etcd.stop();
    h1.restart_daemon().unwrap();
    assert!(can_ping_with_size(&h1, "c1", &v4, 56));
    let is_waiting = || {
        h1.ok("docker info -f '{{.Warnings}}'")
            .contains("--subnet-lease is waiting")
    };
    assert!(is_waiting());
    etcd.start_again();
    eventually_eq(20, false, is_waiting);
    let get = format!("--user root:secret get --print-value-only '{LEASES}/{reserved}'");
    let lease = || etcd.ctl(&get);
    wait_until(20, "the lease has the host's data", || {
        lease().contains("VtepMAC")
    });
    h1.ok("docker rm -f c1");
    h2.ok("docker rm -f c1");
    lab.assert_clean();
}

#[test]
fn a_restart_moves_running_containers_into_a_new_subnet() {
    if skip_on_docker("dockerd has no --subnet-lease") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    let config = |network| json!({"Network": network, "Backend": {"Type": "vxlan"}});
    configure(&etcd, &config("10.5.0.0/16"));
    let flag = format!("--subnet-lease=etcd://{}:2379{PREFIX}", etcd.host.addr);
    for host in [&h1, &h2] {
        start_daemon(host, &[&flag]);
        host.import_busybox().unwrap();
        run(host, "c1", "-p 8080:80");
    }
    run(&h1, "linked", "--link c1:db");
    h1.ok("docker exec -d c1 httpd -f -h /etc");
    let process = pid(&h1, "c1");
    configure(&etcd, &config("10.6.0.0/16"));
    for host in [&h1, &h2] {
        host.restart_daemon().unwrap();
    }
    let moved = address(&h2, "c1", "bridge");
    assert!(moved.starts_with("10.6."), "{moved}");
    wait_until(10, "the hosts route the new subnets", || {
        can_ping(&h1, "c1", &moved)
    });
    assert_eq!(pid(&h1, "c1"), process);
    assert!(can_ping(&h1, "linked", "db"));
    h2.ok(&format!("curl -sf -m 5 http://{}:8080/hosts", h1.addr));
    assert!(!h1.ok("ip route").contains("10.5."));
    h1.ok("docker rm -f linked c1");
    h2.ok("docker rm -f c1");
    lab.assert_clean();
}

/// Clusters of flannel before 0.18 use version 2 of etcd's API. Their administrator changes the backend.
#[test]
fn older_clusters_with_plain_routes_and_then_udp() {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    let config =
        |backend| json!({"Network": "10.5.0.0/16", "SubnetLen": 28, "Backend": {"Type": backend}});
    let v2 = |arguments: &str| {
        etcd.host.ok(&format!(
            "ETCDCTL_API=2 etcdctl --endpoints {} {arguments}",
            etcd.url()
        ))
    };
    let configure = |backend| v2(&format!("set {PREFIX}/config '{}'", config(backend)));
    configure("host-gw");
    let mut agents = [&h1, &h2].map(|host| Agent::start(host, &etcd, "--healthz-port=8080"));
    let subnets = agents
        .each_ref()
        .map(|agent| agent.variable("FLANNEL_SUBNET"));
    for (agent, subnet) in agents.iter().zip(&subnets) {
        assert!(subnet.ends_with("/28"), "{subnet}");
        agent.host.ok(&format!(
            "ip addr add {} dev lo",
            subnet.replace("/28", "/32")
        ));
    }
    let [from, to] = subnets
        .each_ref()
        .map(|subnet| subnet.trim_end_matches("/28"));
    let can_ping = || h1.sh(&format!("ping -c1 -W1 -s1400 -I {from} {to}")).status == 0;
    wait_until(5, "routes are there", can_ping);
    assert_eq!(v2(&format!("ls {LEASES}")).lines().count(), 2);
    assert_eq!(h1.ok("curl -s http://127.0.0.1:8080/readyz"), "ok");
    // Docker's daemon may have set the chain's policy to DROP.
    wait_until(5, "the FORWARD chain accepts the network", || {
        h1.sh("iptables -S")
            .stdout
            .matches("flanneld forward")
            .count()
            == 3
    });
    v2(&format!("rm {}", agents[1].key()));
    wait_until(10, "a deleted lease is back", || {
        v2(&format!("ls {LEASES}")).lines().count() == 2
    });

    configure("udp");
    for agent in &mut agents {
        agent.stop();
        agent.start_again();
    }
    let former = subnets.each_ref();
    assert_eq!(
        agents
            .each_ref()
            .map(|agent| agent.variable("FLANNEL_SUBNET")),
        former.map(String::clone)
    );
    wait_until(5, "the tunnel is there", can_ping);
    assert!(
        !h1.ok("ip route").contains(" via 198.18.1.12 "),
        "no plain route is left"
    );
    drop(agents);
    assert!(can_ping(), "packets do not need the agent");
    lab.assert_clean();
}

/// `make vm` runs this on a kernel that has both.
#[test]
fn ipip_and_wireguard_where_the_kernel_has_them() {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    for backend in ["ipip", "wireguard"] {
        configure(
            &etcd,
            &json!({"Network": "10.5.0.0/16", "Backend": {"Type": backend}}),
        );
        let probe = h1.sh(&format!("ip link add probe type {backend}"));
        if probe.stderr.contains("Unknown device type") {
            lab::skip_part(&format!(
                "this kernel has no {backend}: only the error was checked"
            ));
            let flags = format!(
                "--etcd-endpoints={} --subnet-file={}/env",
                etcd.url(),
                h1.dir().display()
            );
            let refused = h1.sh(&format!("{} subnet {flags}", binary().display()));
            let reason = format!("this kernel has no {backend} devices: load the module {backend}");
            assert!(refused.stderr.contains(&reason), "{}", refused.stderr);
            assert_eq!(leases(&etcd), BTreeSet::new(), "nothing is left");
            continue;
        }
        let agents = [&h1, &h2].map(|host| Agent::start(host, &etcd, ""));
        let [from, to] = agents.each_ref().map(Agent::take_address);
        wait_until(20, backend, || {
            h1.sh(&format!("ping -c1 -W1 -s1392 -I {from} {to}")).status == 0
        });
    }
    lab.assert_clean();
}

#[test]
fn the_agent_names_a_wrong_password_and_outlasts_a_server_that_hangs() {
    if skip_on_docker("the agent needs no engine") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "alloc"}}),
    );
    let file = h1.dir().join("flannel/subnet.env");
    let start = |flags: String| {
        let line = format!(
            "{} subnet --subnet-file={} {flags}",
            binary().display(),
            file.display()
        );
        Background::start(&h1, &line)
    };
    let url = etcd.url();

    let listen = "import socket, time; s = socket.create_server(('127.0.0.1', 2379)); \
                  print('listening', flush=True); time.sleep(300)";
    let hanging = Background::start(&h1, &format!("python3 -c \"{listen}\""));
    wait_until(60, "the server listens", || {
        hanging.output().contains("listening")
    });
    let mut agent = start(format!("--etcd-endpoints=http://127.0.0.1:2379,{url}"));
    wait_until(90, "the agent has a subnet", || {
        assert_eq!(agent.status(), None, "{}", agent.output());
        file.exists()
    });
    drop(agent);

    etcd.ctl("user add root:secret");
    etcd.ctl("auth enable");
    // API 2 has accounts of its own.
    h1.ok(&format!(
        "export ETCDCTL_API=2 ETCDCTL_ENDPOINTS={url}; etcdctl user add root:secret && etcdctl auth enable"
    ));
    let agent = start(format!(
        "--etcd-endpoints={url} --etcd-username=root --etcd-password=wrong"
    ));
    wait_until(60, "the log names the password", || {
        agent.output().contains("invalid user ID or password")
    });
}

#[test]
fn a_host_keeps_its_subnet_at_a_new_address() {
    if skip_on_docker("Docker 20.10 has no --bridge-accept-fwmark") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let hosts: [Host; 2] = lab.hosts();
    let mut etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}),
    );
    let agents = hosts
        .each_ref()
        .map(|host| Agent::start(host, &etcd, "--accept-fwmark=7"));
    agents
        .iter()
        .for_each(|agent| agent.start_engine(&["--bridge-accept-fwmark=7"]));
    let get = format!("get --print-value-only {}", agents[1].key());
    let outside = etcd.host.clone();
    let mut while_stopped = |line: &str| {
        etcd.stop();
        outside.ok(&format!("cd {} && {line}", outside.dir().display()));
        etcd.start_again();
    };
    while_stopped("cp -a etcd backup");
    let new = crate::common::swarm::change_address(&hosts[1], 99);
    wait_until(30, "the containers reach each other", || {
        agents[0].can_reach(&agents[1], 56)
    });
    while_stopped("rm -r etcd && mv backup etcd");
    wait_until(10, "the lease has the new address", || {
        etcd.ctl(&get).contains(&new)
    });
    assert_eq!(leases(&etcd), agents.iter().map(Agent::key).collect());
    drop((agents, etcd));
    lab.assert_clean();
}

#[test]
fn an_agent_waits_for_its_vpn() {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = &lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}),
    );
    let vpn1 = start_vpn(h1, h2, 1);
    let vpn2 = start_vpn(h2, h1, 2);
    let agents = [h1, h2].map(|host| Agent::start(host, &etcd, "--iface-can-reach=198.19.78.9"));
    let ping = format!("ping -c1 -w1 {}", agents[1].take_address());
    wait_until(60, "the hosts reach each other", || {
        h1.sh(&ping).status == 0
    });
    drop(vpn2);
    let is_waiting = || agents[1].ask("doctor").stdout.contains("vpn0 is gone");
    wait_until(60, "the agent waits", is_waiting);
    let vpn2 = start_vpn(h2, h1, 2);
    wait_until(60, "the agent goes on", || {
        h1.sh(&ping).status == 0 && !is_waiting()
    });
    drop((agents, vpn1, vpn2, etcd));
    lab.assert_clean();
}

/// `h1` has what flanneld leaves behind when it stops.
#[test]
fn the_device_and_routes_of_flanneld_are_taken_over_without_loss() {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "SubnetMax": "10.5.2.0", "Backend": {"Type": "vxlan"}}),
    );
    let mac = "7e:75:3c:5a:50:dd";
    let lease = json!({"PublicIP": h1.addr, "BackendType": "vxlan", "BackendData": {"VNI": 1, "VtepMAC": mac}});
    etcd.ctl(&format!("put {LEASES}/10.5.1.0-24 '{lease}'"));
    let other = Agent::start(&h2, &etcd, "");
    let other_mac = h2.ok("ip -br link show flannel.1 | awk '{print $3}'");
    h1.ok(&format!(
        "set -e; ip link add flannel.1 address {mac} up type vxlan id 1 local {} dev eth0 dstport 8472 nolearning
         ip addr add 10.5.1.0/32 dev flannel.1; ip neigh add 10.5.2.0 lladdr {other_mac} dev flannel.1
         bridge fdb add {other_mac} dev flannel.1 dst {}; ip route add 10.5.2.0/24 via 10.5.2.0 dev flannel.1 onlink",
        h1.addr, h2.addr
    ));
    wait_until(10, "the hosts reach each other", || {
        h2.sh("ping -c1 -W1 10.5.1.0").status == 0
    });
    let device = || h1.ok("ip -o link show flannel.1 | cut -d' ' -f1; ip -br link show flannel.1");
    let before = device();
    let pings = PingMonitor::in_netns(&h2, "/proc/self/ns/net", "10.5.1.0");
    let mut agent = Agent::start(&h1, &etcd, "");
    wait_until(10, "the route is ours", || {
        h1.ok("ip route").contains("flannel.1 proto 112")
    });
    assert_eq!(agent.ask("drift").status, 0);
    agent.stop();
    agent.start_again();
    assert_eq!((device(), pings.lost()), (before, vec![]));
    drop((agent, other));
    lab.assert_clean();
}

#[test]
fn a_host_joins_several_networks_with_options_of_their_own() {
    let lab = TestLab::without_daemons(&[2]);
    let hosts: [Host; 2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}),
    );
    for (name, network, backend) in [
        (
            "blue",
            6,
            json!({"Type": "vxlan", "VNI": 2, "Port": 8473, "GBP": true, "Learning": true}),
        ),
        ("red", 7, json!({"Type": "udp"})),
        ("copy", 8, json!({"Type": "vxlan"})),
    ] {
        let config = json!({"Network": format!("10.{network}.0.0/16"), "Backend": backend});
        etcd.ctl(&format!("put {PREFIX}/{name}/config '{config}'"));
    }
    let line = |host: &Host, flags: &str| {
        format!(
            "{} subnet --etcd-endpoints={} --subnet-dir={} {flags}",
            binary().display(),
            etcd.url(),
            host.dir().display()
        )
    };
    let mut first = hosts
        .each_ref()
        .map(|host| Agent::start(host, &etcd, "--ip-masq --ip-blackhole-route"));
    let further = hosts.each_ref().map(|host| {
        Background::start(
            host,
            &line(host, "--networks=blue,red --ip-masq --healthz-port=8081"),
        )
    });
    let [h1, h2] = &hosts;
    let mut targets = vec![first[1].take_address()];
    for name in ["blue", "red"] {
        let file = h2.dir().join(format!("{name}.env"));
        wait_until(20, name, || file.exists());
        targets.push(h2.ok(&format!(
            ". {} && echo ${{FLANNEL_SUBNET%.*}}.0",
            file.display()
        )));
    }
    let reaches_all = || {
        targets
            .iter()
            .all(|to| h1.sh(&format!("ping -c1 -W1 {to}")).status == 0)
    };
    wait_until(10, "each network works", reaches_all);
    let device = h1.ok("ip -d link show flannel.2");
    assert!(
        device.contains(" gbp") && !device.contains("nolearning"),
        "{device}"
    );
    let metrics = h1.ok("curl -s 127.0.0.1:8081/metrics");
    assert!(
        metrics.contains("pontoon_subnet_peers{network=\"red\"} 1"),
        "{metrics}"
    );
    for name in metrics.lines().filter_map(|line| {
        line.strip_prefix("# TYPE pontoon_subnet")?
            .split(' ')
            .next()
    }) {
        assert!(
            include_str!("../../../../docs/flannel.md").contains(name),
            "{name}"
        );
    }

    let refused = h1.sh(&line(
        h1,
        &format!(
            "--etcd-prefix={PREFIX}/copy --subnet-file={}/copy.env",
            h1.dir().display()
        ),
    ));
    assert!(
        refused
            .stderr
            .contains("has the device flannel.1: give each its own VNI"),
        "{}",
        refused.stderr
    );

    // The first network removes only its own leftovers.
    assert!(h1.ok("ip route").contains("blackhole 10.5."));
    first[0].stop();
    first[0].flags = first[0].flags.replace("--ip-masq --ip-blackhole-route", "");
    first[0].start_again();
    wait_until(10, "the blackhole and the chain are gone", || {
        !h1.ok("ip route").contains("blackhole")
            && h1.ok("iptables -t nat -S").matches("-N FLANNEL").count() == 2
    });
    assert!(reaches_all());
    drop((first, further));
    lab.assert_clean();
}

#[test]
fn the_dry_run_and_readiness_tell_what_would_cut_a_host_off() {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}),
    );
    h1.ok("nft 'add table ip flannel-ipv4; add chain ip flannel-ipv4 postrtg'");
    let mut agents =
        [&h1, &h2].map(|host| Agent::start(host, &etcd, "--ip-masq --healthz-port=8081"));
    assert!(!h1.ok("nft list tables").contains("flannel"));
    let ping = format!("ping -c1 -W1 {}", agents[1].take_address());
    eventually_eq(60, 0, || h1.sh(&ping).status);

    let dry_run = |flags| {
        h1.sh(&format!(
            "{} subnet --dry-run {} {flags}",
            binary().display(),
            agents[0].flags
        ))
    };
    let other = dry_run("--ip-masq-exclude=192.0.2.0/24 --public-ip=198.18.1.99");
    assert_eq!(other.status, 1);
    for text in ["-d 192.0.2.0/24", "then 198.18.1.99"] {
        assert!(
            other.stdout.contains(text),
            "{}{}",
            other.stdout,
            other.stderr
        );
    }
    let same = dry_run("");
    assert_eq!(same.status, 0, "{}{}", same.stdout, same.stderr);

    for (action, is_named) in [("-I", true), ("-D", false)] {
        h1.ok(&format!(
            "iptables -t nat {action} POSTROUTING -s 10.5.0.0/16 ! -d 224.0.0.0/4 -j MASQUERADE"
        ));
        assert_eq!(
            agents[0].ask("doctor").stdout.contains("old flanneld"),
            is_named
        );
    }

    // After a restart, "ok" means that the peer has answered.
    agents[0].stop();
    agents[0].start_again();
    let says = |text: &str| {
        wait_until(60, text, || {
            h1.ok("curl -s 127.0.0.1:8081/readyz").contains(text)
        })
    };
    says("ok");
    h1.ok("iptables -A OUTPUT -p udp --dport 8472 -j DROP");
    says("cannot send to the tunnel's port");
    h1.ok("iptables -F OUTPUT");
    says("ok");
    drop(agents);
    lab.assert_clean();
}

/// Pings work in each of these faults, and little else does.
#[test]
fn broken_offloads_and_narrow_paths_are_mended_and_doctor_tells() {
    measure_paths_often();
    let mut lab = TestLab::without_daemons(&[1, 1]);
    let [h1, h2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}),
    );
    let agents = [&h1, &h2].map(|host| Agent::start(host, &etcd, ""));
    let [from, to] = agents
        .each_ref()
        .map(|agent| agent.variable("FLANNEL_SUBNET").replace(".1/24", ".0"));
    let tells = |text: &str| wait_until(60, text, || agents[0].ask("doctor").stdout.contains(text));
    tells("all other hosts (1) have routes");

    assert_eq!(agents[0].ask("drift --hold 60").status, 0);
    h1.ok("ip route flush dev flannel.1");
    assert!(agents[0].ask("drift").stdout.contains("was missing"));
    agents[0].ask("drift --hold 0");

    let card = |rule: &str| {
        h1.ok(&format!(
            "nft 'add table ip card; add chain ip card out {{ type filter hook output priority 0; }}; flush chain ip card out; \
             add rule ip card out udp dport 8472 {rule} drop'"
        ))
    };
    card("");
    tells("answers pings, but not through the tunnel");

    // The NIC loses datagrams whose checksum is left to it: that field still has the sum of the pseudo-header.
    let halves = |ip: &String| {
        let bits = ip.parse::<std::net::Ipv4Addr>().unwrap().to_bits();
        (bits >> 16) + (bits & 0xffff)
    };
    let sum = halves(&from) + halves(&to) + 17 + 9;
    card(&format!(
        "@th,312,8 17 @th,448,16 {}",
        (sum & 0xffff) + (sum >> 16)
    ));
    lab.network().swallow("h2", 1400).unwrap();
    let long_ping = || h1.sh(&format!("ping -c1 -W1 -s1422 {to}")).status == 0;
    tells("tx-checksumming is off");
    assert!(
        h1.ok("ethtool -k flannel.1")
            .contains("tx-checksumming: off")
    );
    tells("is 1400, not 1500");
    wait_until(40, "long packets arrive", long_ping);
    drop(agents);
    lab.assert_clean();
}
