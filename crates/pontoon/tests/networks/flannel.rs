//! `pontoon subnet` in place of flanneld: hosts lease subnets through a real etcd and route to each other.

use std::collections::BTreeSet;

use lab::Host;
use serde_json::json;

use crate::common::background::{Background, PingMonitor};
use crate::common::etcd::Etcd;
use crate::common::flannel::{Agent, LEASES, PREFIX, configure, leases};
use crate::common::timers::measure_paths_often;
use crate::common::vpn::start_vpn;
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

/// Clusters of flannel before 0.18 use version 2 of etcd's API. Their administrator changes the backend.
#[lab::test(full)]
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
    eventually_eq(10, "ok".to_owned(), || {
        h1.ok("curl -s http://127.0.0.1:8080/readyz")
    });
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
    for (host, other) in [(&h1, &h2), (&h2, &h1)] {
        wait_until(10, "no plain route is left", || {
            !host
                .ok("ip route")
                .contains(&format!(" via {} ", other.addr))
        });
    }
    wait_until(5, "the tunnel is there", can_ping);
    drop(agents);
    assert!(can_ping(), "packets do not need the agent");
    lab.assert_clean();
}

/// `make test-all PARTS=vm` runs this on a kernel that has both.
#[lab::test(full)]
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

#[lab::test(full)]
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

#[lab::test(full)]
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

#[lab::test(full)]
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
#[lab::test(full)]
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
    // An address of a former subnet, without our mark: before Linux 5.18, none has it.
    h1.ok("ip addr add 10.5.9.0/32 dev flannel.1");
    let pings = PingMonitor::in_netns(&h2, "/proc/self/ns/net", "10.5.1.0");
    let mut agent = Agent::start(&h1, &etcd, "");
    wait_until(10, "the route is ours", || {
        h1.ok("ip route").contains("flannel.1 proto 112")
    });
    assert!(!h1.ok("ip addr").contains("10.5.9.0"));
    assert_eq!(agent.ask("drift").status, 0);
    agent.stop();
    agent.start_again();
    assert_eq!((device(), pings.lost()), (before, vec![]));
    drop((agent, other));
    lab.assert_clean();
}

#[lab::test(full)]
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

#[lab::test(full)]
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
#[lab::test(full, idle)]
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
