//! Subnets chosen from the default address pools, and the number of addresses in small and large subnets.

use crate::common::container::{can_ping, inspect, run};
use crate::common::error_table::error_text;
use crate::common::{Shell as _, TestLab, is_docker, skip_on_docker};
use lab::Host;

fn subnet(host: &Host, network: &str) -> String {
    host.ok(&format!(
        "docker network inspect -f '{{{{(index .IPAM.Config 0).Subnet}}}}' {network}"
    ))
}

#[lab::test(full)]
fn default_address_pools_avoid_subnets_in_use() {
    let pools = ["--default-address-pool", "base=10.90.0.0/16,size=24"];
    let exclude: &[&str] = match is_docker() {
        // It does not have this flag.
        true => &[],
        false => &[
            "--exclude-subnet",
            "10.90.3.128/25",
            "--exclude-subnet",
            "fd00::/8",
        ],
    };
    let lab = TestLab::with_flags(&[1], &[&pools[..], exclude].concat());
    let [h1] = lab.hosts();
    assert_eq!(subnet(&h1, "bridge"), "10.90.0.0/24");
    h1.ok("docker network create n1");
    assert_eq!(subnet(&h1, "n1"), "10.90.1.0/24");
    // The host has a route into the third subnet already.
    h1.ok("ip link add theirs type bridge && ip addr add 10.90.2.77/28 dev theirs && ip link set theirs up");
    h1.ok("docker network create n2 && docker network create n3");
    let expected = match is_docker() {
        true => ["10.90.3.0/24", "10.90.4.0/24"],
        false => ["10.90.4.0/24", "10.90.5.0/24"],
    };
    assert_eq!([subnet(&h1, "n2"), subnet(&h1, "n3")], expected);
    // An excluded subnet can still be chosen with `--subnet`.
    let named = if is_docker() {
        "10.90.9.128/25"
    } else {
        "10.90.3.128/25"
    };
    h1.ok(&format!("docker network create --subnet {named} n4"));
    h1.ok("docker network rm n1");
    h1.ok("docker network create n5");
    // 20.10 continues after the subnet that it gave out last.
    let free = if is_docker() {
        "10.90.5.0/24"
    } else {
        "10.90.1.0/24"
    };
    assert_eq!(subnet(&h1, "n5"), free);
    h1.ok("docker network rm n2 n3 n4 n5 && ip link del theirs");
    lab.assert_clean();
}

#[lab::test(full)]
fn smallest_and_largest_subnets_are_usable() {
    if skip_on_docker("Docker 20.10 reserves two addresses, even if there are no others") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create --subnet 10.91.0.0/31 two && docker network create --subnet 10.91.1.1/32 one");
    run(&h1, "first", "--network two");
    let template =
        "{{.NetworkSettings.Networks.two.IPAddress}} {{.NetworkSettings.Networks.two.Gateway}}";
    assert_eq!(inspect(&h1, "first", template), "10.91.0.1 10.91.0.0");
    for network in ["two", "one"] {
        let output = h1.sh(&format!("docker run --rm --network {network} busybox true"));
        let text = error_text(&output.stderr);
        let full = format!(
            "no available IPv4 addresses on this network's address pools: {network} (<id>)"
        );
        assert!(text.contains(&full), "{text}");
    }
    h1.ok("docker network create --ipv6 --subnet fd00:91::/64 --subnet 10.91.2.0/29 six");
    run(&h1, "s1", "--network six");
    run(
        &h1,
        "s2",
        "--network six --ip6 fd00:91::ffff:ffff:ffff:ffff",
    );
    let six = |name: &str| {
        inspect(
            &h1,
            name,
            "{{.NetworkSettings.Networks.six.GlobalIPv6Address}}",
        )
    };
    assert_eq!(
        (six("s1"), six("s2")),
        ("fd00:91::2".into(), "fd00:91::ffff:ffff:ffff:ffff".into())
    );
    assert!(can_ping(&h1, "s1", "fd00:91::ffff:ffff:ffff:ffff"));
    h1.ok("docker rm -f first s1 s2 && docker network rm one two six");
    lab.assert_clean();
}

#[lab::test(full)]
fn static_address_can_be_in_a_subnet_of_the_default_pools() {
    if skip_on_docker("Docker before 29 needs --subnet for --ip") {
        return;
    }
    let pools = ["--default-address-pool", "base=10.90.0.0/16,size=24"];
    let lab = TestLab::with_flags(&[1], &pools);
    let [h1] = lab.hosts();
    h1.ok("docker network create auto");
    run(&h1, "c1", "--network auto --ip 10.90.1.77");
    run(&h1, "c2", "--network auto");
    assert!(can_ping(&h1, "c2", "10.90.1.77"));
    h1.ok("docker rm -f c1 c2 && docker network rm auto");
    lab.assert_clean();
}

#[lab::test(full)]
fn interface_with_ipv6_disabled_takes_no_ipv6_address() {
    if skip_on_docker("Docker 20.10 has no sysctls for endpoints") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create --ipv6 --subnet fd00:92::/64 --subnet 10.92.0.0/24 six");
    for (name, value) in [("c1", 1), ("c2", 0)] {
        run(&h1, name, "");
        h1.ok(&format!(
            "docker network connect --driver-opt com.docker.network.endpoint.sysctls=net.ipv6.conf.IFNAME.disable_ipv6={value} six {name}"
        ));
    }
    let addresses = |name: &str| h1.ok(&format!("docker exec {name} ip addr show eth1"));
    assert!(!addresses("c1").contains("inet6"));
    assert!(addresses("c2").contains("fd00:92::2/64"));
    assert!(can_ping(&h1, "c2", "10.92.0.2"));
    h1.ok("docker rm -f c1 c2 && docker network rm six");
    lab.assert_clean();
}

#[lab::test(full)]
fn unspecified_subnet_gets_a_free_one_and_keeps_it() {
    if skip_on_docker("Docker before 29 takes 0.0.0.0/26 literally") {
        return;
    }
    let pools = ["--default-address-pool", "base=10.90.0.0/16,size=24"];
    let lab = TestLab::with_flags(&[1], &pools);
    let [h1] = lab.hosts();
    h1.ok("docker network create -d macvlan -o parent=eth0 --subnet 0.0.0.0/5 literal");
    h1.ok("docker network rm literal");
    h1.ok("docker network create --ipv6 --subnet 0.0.0.0/26 --subnet ::/120 n1");
    h1.kill_daemon().unwrap();
    h1.restart_daemon().unwrap();
    h1.ok("docker network create --subnet 0.0.0.0/26 n2");
    assert_eq!(
        [subnet(&h1, "n1"), subnet(&h1, "n2")],
        ["10.90.1.0/26", "10.90.1.64/26"]
    );
    run(&h1, "c1", "--network n1");
    let addresses = h1.ok("docker exec c1 ip addr show eth0");
    for expected in ["10.90.1.2/26", "inet6 fd", "::2/120"] {
        assert!(addresses.contains(expected), "{addresses}");
    }
    assert!(can_ping(&h1, "c1", "10.90.1.1"));
    h1.ok("docker rm -f c1 && docker network rm n1 n2");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_stopped_containers_fixed_address_is_given_away_last() {
    if skip_on_docker("Docker takes the lowest free address") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create --subnet 10.79.0.0/29 home");
    h1.ok("docker create --name pihole --network home --ip 10.79.0.2 busybox true");
    for last in [3, 4, 5, 6, 2] {
        let name = format!("c{last}");
        run(&h1, &name, "--network home");
        let own = h1.ok(&format!("docker exec {name} hostname -i"));
        assert_eq!(own, format!("10.79.0.{last}"));
        if last != 2 {
            h1.ok("docker start -a pihole");
        }
    }
    lab.assert_clean();
}
