//! macvlan and ipvlan networks: containers directly on the hosts' own segment.
//!
//! On a kernel without ipvlan or 802.1Q the tests check the error message; `make test-all PARTS=vm` runs them on one that has both.

use crate::common::background::{Background, PingMonitor};
use crate::common::container::{address, address_v6, can_ping, inspect, pid, resolve, run};
use crate::common::error_table::{assert_errors, row};
use crate::common::{
    Shell as _, TestLab, footprint, skip_on_docker, skip_part_on_docker, wait_until,
};
use lab::Host;

/// Creates the network `lan` on the lab's first segment, with a range of addresses for each host.
fn create_lan(host: &Host, options: &str) -> String {
    let range = if host.name == "h1" { 128 } else { 192 };
    host.ok(&format!(
        "docker network create --subnet 198.18.1.0/24 --gateway 198.18.1.1 --ip-range 198.18.1.{range}/26 \
         --aux-address first=198.18.1.{range} {options} lan"
    ))
}

fn kernel_has(host: &Host, kind: &str) -> bool {
    let output = host.sh(&format!("ip link add probe type {kind}"));
    !output.stderr.contains("Unknown device type")
}

#[lab::test(quick)]
fn macvlan_containers_reach_the_segment_and_other_hosts() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    let before = footprint(&h1);
    for host in [&h1, &h2] {
        let v6 = "--ipv6 --subnet fd00:18::/64 --gateway fd00:18::1";
        create_lan(host, &format!("-d macvlan -o parent=eth0 {v6}"));
    }
    run(&h1, "c1", "--network lan --ip6 fd00:18::11 -p 8080:80");
    run(&h1, "c2", "--network lan --ip6 fd00:18::12");
    run(&h2, "c3", "--network lan --ip6 fd00:18::21");
    assert_eq!(address(&h1, "c1", "lan"), "198.18.1.129");
    let (a2, a3) = (address(&h1, "c2", "lan"), address(&h2, "c3", "lan"));
    for (target, description) in [
        (a2.as_str(), "a container on the same host"),
        (&a3, "a container on the other host"),
        (&h2.addr.to_string(), "the container reaches the other host"),
        (&lab.outside().addr.to_string(), "a host behind the router"),
        ("fd00:18::12", "a container on the same host, by IPv6"),
        ("fd00:18::21", "a container on the other host, by IPv6"),
    ] {
        wait_until(5, description, || can_ping(&h1, "c1", target));
    }
    // The kernel isolates a host from its own macvlan interfaces.
    assert!(!can_ping(&h1, "c1", &h1.addr.to_string()));
    assert_eq!(resolve(&h1, "c1", "c2"), [a2].into());
    let mac = inspect(&h1, "c1", "{{.NetworkSettings.Networks.lan.MacAddress}}");
    assert_eq!(h1.ok("docker exec c1 cat /sys/class/net/eth0/address"), mac);
    let routes = h1.ok("docker exec c1 ip route; docker exec c1 ip -6 route");
    assert!(
        routes.contains("default via 198.18.1.1 dev eth0"),
        "{routes}"
    );
    assert!(
        routes.contains("default via fd00:18::1 dev eth0"),
        "{routes}"
    );
    // Published ports are ignored: the container is reached at its own address.
    assert_eq!(h1.ok("docker port c1"), "");
    let shown = "docker network inspect -f '{{.Driver}} {{.Scope}} {{json .Options}} {{(index .IPAM.Config 0).AuxiliaryAddresses.first}}' lan";
    assert_eq!(
        h1.ok(shown),
        r#"macvlan local {"parent":"eth0"} 198.18.1.128"#
    );
    assert_errors(
        &h1,
        &[row(
            "docker network rm lan",
            1,
            "error while removing network: network lan has active endpoints (…",
        )
        .in_20_10("error while removing network: network lan id <id> has active endpoints")],
    );
    h1.ok("docker rm -f c1 c2 && docker network rm lan");
    assert_eq!(footprint(&h1), before);
    lab.assert_clean();
}

#[lab::test(full)]
fn containers_follow_the_lans_ipv6_router() {
    if skip_on_docker("before 29, Docker takes the first address for the router") {
        return;
    }
    const BEYOND: &str = "fd00:99::1";
    let lab = TestLab::new(&[2]);
    let [h1, router] = lab.hosts();
    router.ok(&format!(
        "sysctl -w net.ipv6.conf.all.forwarding=1 && ip addr add {BEYOND} dev lo"
    ));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/networks/ipv6_router.py");
    let advertiser = Background::start(&router, &format!("python3 {script}"));
    wait_until(20, "the router listens", || advertiser.lines() == 1);
    let drivers = ["macvlan", "ipvlan"].into_iter();
    for driver in drivers.filter(|driver| kernel_has(&h1, driver)) {
        for own in ["fd00:18::fe/64", "fd00:18::1/64"] {
            router.ok(&format!("ip addr add {own} dev eth0 nodad"));
            h1.ok(&format!(
                "docker network create -d {driver} -o parent=eth0 --ipv4=false --ipv6 --subnet fd00:18::/64 lan"
            ));
            run(&h1, "c1", "--network lan");
            assert_eq!(address_v6(&h1, "c1", "lan"), "fd00:18::2");
            wait_until(20, "the container gets past the router", || {
                can_ping(&h1, "c1", BEYOND)
            });
            let routes = h1.ok("docker exec c1 ip -6 route | grep default");
            let is_advertised = |route: &str| route.starts_with("default via fe80:");
            assert!(routes.lines().all(is_advertised), "{routes}");
            // A bridge whose name comes first is the gateway, for as long as it is connected.
            let way_out = format!("docker exec c1 ip route get {BEYOND}");
            h1.ok("docker network create --ipv6 b6 && docker network connect b6 c1");
            assert!(h1.ok(&way_out).contains("dev eth1"));
            h1.ok("docker network disconnect b6 c1");
            assert!(can_ping(&h1, "c1", BEYOND));
            h1.ok("docker rm -f c1 && docker network rm lan b6");
            router.ok(&format!("ip addr del {own} dev eth0"));
        }
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_modes_and_parent_interfaces() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    create_lan(&h1, "-d macvlan -o parent=eth0 -o macvlan_mode=private");
    run(&h1, "c1", "--network lan");
    run(&h1, "c2", "--network lan");
    assert!(!can_ping(&h1, "c1", &address(&h1, "c2", "lan")), "private");
    wait_until(5, "the container reaches the other host", || {
        can_ping(&h1, "c1", &h2.addr.to_string())
    });
    h1.ok(
        "ip link add eth7 type veth peer name wire7 && ip link set eth7 up && ip link set wire7 up",
    );
    let before = footprint(&h1);
    assert_errors(
        &h1,
        &[
            row("docker network create -d macvlan -o parent=lo n", 1, "loopback interface is not a valid macvlan parent link"),
            row("docker network create -d macvlan -o parent=eth7 -o macvlan_mode=x n", 1,
                "requested macvlan mode 'x' is not valid, 'bridge' mode is the macvlan driver default"),
            row("docker network create -d macvlan -o parent=eth9 n", 1, "-o parent interface was not found on the host: eth9")
                .in_20_10("invalid subinterface vlan name eth9, example formatting is eth0.10"),
            row("docker network create -d macvlan -o parent=eth9.7 n", 1, "-o parent interface was not found on the host: eth9")
                .in_20_10("-o parent interface does was not found on the host: eth9"),
            row("docker network create -d macvlan -o parent=eth7.0 n", 1, "vlan id must be between 1-4094, received: 0"),
            row("docker network create -d macvlan -o parent=eth7.x n", 1,
                "unable to parse a valid vlan id from: eth7.x (ex. eth0.10 for vlan 10)")
                .in_20_10("unable to parse a valid vlan id from: x (ex. eth0.10 for vlan 10)"),
            row("docker network create -d macvlan -o parent=eth0 -o macvlan_mode=passthru n", 1,
                "cannot use mode passthru, macvlan network <id> is already using parent interface eth0")
                .in_20_10("is already using parent interface eth0…"),
        ],
    );
    assert_eq!(footprint(&h1), before);
    // In mode passthru one container gets all traffic of the parent.
    h1.ok("docker network create -d macvlan -o parent=eth7 -o macvlan_mode=passthru --subnet 10.7.0.0/24 only");
    h1.ok("ip addr add 10.7.0.1/24 dev wire7");
    run(&h1, "c3", "--network only");
    wait_until(
        5,
        "the container reaches the other end of the parent's wire",
        || can_ping(&h1, "c3", "10.7.0.1"),
    );
    let second = h1.sh("docker run --rm --network only busybox true");
    assert_ne!(second.status, 0);
    assert!(can_ping(&h1, "c3", "10.7.0.1"), "{}", second.stderr);
    h1.ok("docker rm -f c1 c2 c3 && docker network rm lan only");
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_without_a_parent_is_internal() {
    if skip_on_docker("Docker needs a dummy device, which not every kernel has") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let before = footprint(&h1);
    h1.ok("docker network create -d macvlan closed");
    run(&h1, "c1", "--network closed");
    run(&h1, "c2", "--network closed");
    assert!(can_ping(&h1, "c1", "c2"));
    assert!(!h1.ok("docker exec c1 ip route").contains("default"));
    assert!(!can_ping(&h1, "c1", &h1.addr.to_string()));
    assert_eq!(
        inspect(&h1, "c1", "{{.NetworkSettings.Networks.closed.Gateway}}"),
        ""
    );
    h1.ok("docker rm -f c1 c2 && docker network rm closed");
    assert_eq!(footprint(&h1), before);
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_interfaces_survive_the_daemon_and_are_restored() {
    if skip_on_docker("Docker's containers end with their daemon, and it restores nothing") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    create_lan(&h1, "-d macvlan -o parent=eth0");
    run(&h1, "c1", "--network lan");
    run(&h1, "c2", "--network lan");
    let (one, h2) = (pid(&h1, "c1"), h2.addr.to_string());
    let link = || h1.ok(&format!("nsenter -t {one} -n ip -o link show eth0"));
    wait_until(5, "the container reaches the other host", || {
        can_ping(&h1, "c1", &h2)
    });
    let before = link();
    let ping = PingMonitor::start(&h1, "c1", &h2);
    wait_until(5, "pings are answered", || ping.answers() > 2);
    h1.kill_daemon().unwrap();
    h1.restart_daemon().unwrap();
    assert_eq!(ping.lost(), Vec::<String>::new());
    assert_eq!(link(), before);
    assert!(can_ping(&h1, "c1", "c2"));
    h1.ok(&format!("nsenter -t {one} -n ip link del eth0"));
    let outside = lab.outside().addr.to_string();
    wait_until(10, "the deleted interface and its routes are back", || {
        can_ping(&h1, "c1", &outside)
    });
    h1.ok("docker rm -f c1 c2 && docker network rm lan");
    lab.assert_clean();
}

#[lab::test(quick)]
fn ipvlan_containers_reach_the_segment_and_other_hosts() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    if !kernel_has(&h1, "ipvlan") {
        lab::skip("this kernel has no ipvlan: only the error was checked");
        let before = footprint(&h1);
        let refusal = "this kernel has no ipvlan devices: load the module ipvlan or use a kernel built with it";
        if !skip_part_on_docker() {
            let create = h1.sh("docker network create -d ipvlan -o parent=eth0 n");
            assert!(
                create.status == 1 && create.stderr.contains(refusal),
                "{}",
                create.stderr
            );
        }
        assert_eq!(footprint(&h1), before);
        return lab.assert_clean();
    }
    for host in [&h1, &h2] {
        create_lan(host, "-d ipvlan -o parent=eth0");
    }
    run(&h1, "c1", "--network lan");
    run(&h1, "c2", "--network lan");
    run(&h2, "c3", "--network lan");
    for target in [
        address(&h1, "c2", "lan"),
        address(&h2, "c3", "lan"),
        lab.outside().addr.to_string(),
    ] {
        wait_until(10, &target, || can_ping(&h1, "c1", &target));
    }
    let mac = "docker inspect -f '{{.NetworkSettings.Networks.lan.MacAddress}}' c1";
    assert_eq!(h1.ok(mac), "");
    assert_errors(
        &h1,
        &[
            row(
                "docker network create -d ipvlan -o parent=eth0 n",
                1,
                "is already using parent interface eth0…",
            ),
            row(
                "docker run --rm --network lan --mac-address 02:00:00:00:00:01 busybox true",
                125,
                "ipvlan interfaces do not support custom mac address assignment…",
            ),
        ],
    );
    h1.ok("docker rm -f c1 c2 && docker network rm lan");
    // In mode l3 there is no gateway: the default route is the interface.
    h1.ok("docker network create -d ipvlan -o parent=eth0 -o ipvlan_mode=l3 --subnet 10.8.0.0/24 --subnet 10.9.0.0/24 routed");
    run(&h1, "r1", "--network routed --ip 10.8.0.7");
    run(&h1, "r2", "--network routed --ip 10.9.0.7");
    assert!(
        h1.ok("docker exec r1 ip route")
            .contains("default dev eth0")
    );
    wait_until(5, "the containers reach each other across subnets", || {
        can_ping(&h1, "r1", "10.9.0.7")
    });
    h1.ok("docker rm -f r1 r2 && docker network rm routed");
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_parent_can_be_a_vlan_subinterface() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    let before = footprint(&h1);
    let create = |host: &Host, range| {
        host.sh(&format!(
            "docker network create -d macvlan -o parent=eth0.50 --subnet 10.50.0.0/24 --ip-range 10.50.0.{range}/26 tagged"
        ))
    };
    if !kernel_has(&h1, "vlan") {
        lab::skip("this kernel has no 802.1Q: only the error was checked");
        let error = create(&h1, 64).stderr;
        let refusal =
            "this kernel has no vlan devices: load the module 8021q or use a kernel built with it";
        assert!(error.contains(refusal) || skip_part_on_docker(), "{error}");
        assert_eq!(footprint(&h1), before);
        return lab.assert_clean();
    }
    for (host, range) in [(&h1, 64), (&h2, 128)] {
        assert_eq!(create(host, range).status, 0);
        run(host, "c1", "--network tagged");
    }
    let there = address(&h2, "c1", "tagged");
    wait_until(10, "the containers reach each other over the VLAN", || {
        can_ping(&h1, "c1", &there)
    });
    h1.ok("docker rm -f c1 && docker network rm tagged");
    assert_eq!(
        footprint(&h1),
        before,
        "eth0.50 is removed with the network that created it"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_without_addresses_gives_a_bare_link() {
    if skip_on_docker("Docker 20.10 cannot disable IPv4") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    create_lan(&h1, "-d macvlan -o parent=eth0 --ipv4=false");
    run(&h1, "c1", "--network lan --cap-add NET_ADMIN");
    assert!(!h1.ok("docker exec c1 ip addr show eth0").contains("inet"));
    h1.ok("docker exec c1 ip addr add 198.18.1.150/24 dev eth0");
    wait_until(5, "the container reaches the other host", || {
        can_ping(&h1, "c1", &h2.addr.to_string())
    });
    h1.ok("docker rm -f c1 && docker network rm lan");
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_networks_share_a_subnet_but_no_address() {
    if skip_on_docker("Docker 20.10 allows one network on a parent") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let create = |rest: &str| {
        format!("docker network create -d macvlan -o parent=eth0 --subnet 10.7.0.0/24 {rest}")
    };
    let assert_refused = |command: &str, why: &str| {
        let error = h1.sh(command).stderr;
        assert!(error.contains(why), "{command}: {error}");
    };
    h1.ok(&create("--ip-range 10.7.0.0/25 wide"));
    run(&h1, "c1", "--network wide");
    h1.ok(&create("--ip-range 10.7.0.0/26 narrow"));
    h1.kill_daemon().unwrap();
    h1.restart_daemon().unwrap();
    run(&h1, "c2", "--network narrow");
    wait_until(5, "the second container has the next address", || {
        can_ping(&h1, "c1", "10.7.0.3")
    });
    assert_refused(&create("--ip-range 10.7.0.0/25 same"), "Pool overlaps");
    assert_refused(
        &create("--ip-range 10.7.0.0/27 --gateway 10.7.0.2 third"),
        "already in use",
    );
    assert_refused(
        &create("--ip-range 10.7.0.0/27 --aux-address printer=10.7.0.3 third"),
        "already in use",
    );
    assert_refused(
        "docker run --rm --network narrow --ip 10.7.0.2 busybox true",
        "already in use",
    );
    // The subnet is released with its last network.
    let bridge = "docker network create --subnet 10.7.0.0/24 --ip-range 10.7.0.128/25 other";
    h1.ok("docker rm -f c1 c2 && docker network rm wide");
    assert_refused(bridge, "Pool overlaps");
    h1.ok("docker network rm narrow");
    h1.ok(bridge);
    h1.ok("docker network rm other");
    lab.assert_clean();
}
