//! IPv6 on bridge networks: dual stack and IPv6 only, published ports, routing.

use crate::common::background::Background;
use crate::common::container::{address_v6, can_ping, inspect, run};
use crate::common::error_table::{assert_errors, row};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, connect, eventually_eq, skip_on_docker,
    skip_part_on_docker, start_daemon,
};

#[lab::test(full)]
fn bridge_is_dual_stack_or_ipv6_only() {
    if skip_on_docker("Docker 20.10 has no default pool for IPv6, and no networks without IPv4") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    h1.ok("docker network create --ipv6 dual && docker network create --ipv6 --ipv4=false only");
    let pool =
        h1.ok("docker network inspect -f '{{(index .IPAM.Config 1).Subnet}} {{.EnableIPv6}}' dual");
    assert!(
        pool.starts_with("fd") && pool.ends_with("::/64 true"),
        "{pool}"
    );
    for (name, network) in [
        ("d1", "dual"),
        ("d2", "dual"),
        ("o1", "only"),
        ("o2", "only"),
    ] {
        run(&h1, name, &format!("--network {network}"));
        // While the bridge's link-local address is tentative, packets from other hosts are lost.
        let tentative = h1.ok("ip -6 -o addr show tentative");
        assert!(!tentative.contains(" br-"), "{tentative}");
    }
    let (d2, o2) = (address_v6(&h1, "d2", "dual"), address_v6(&h1, "o2", "only"));
    for (from, to) in [("d1", d2.as_str()), ("d1", "d2"), ("o1", &o2), ("o1", "o2")] {
        assert!(can_ping(&h1, from, to), "{from} to {to}");
    }
    assert_eq!(
        inspect(&h1, "o1", "{{.NetworkSettings.Networks.only.IPAddress}}"),
        ""
    );
    assert_eq!(h1.ok("docker exec o1 ip -4 -o addr show eth0"), "");
    let hosts = h1.ok("docker exec d2 tail -2 /etc/hosts");
    assert!(hosts.contains(&d2) && hosts.lines().count() == 2, "{hosts}");
    assert!(h1.ok("docker exec o2 tail -1 /etc/hosts").starts_with(&o2));
    // IPv6 networks are isolated from each other, too.
    assert!(!can_ping(&h1, "d1", &o2) && !can_ping(&h1, "o1", &d2));
    // Other hosts are reached through the bridge, with the host's address as source.
    assert!(can_ping(&h1, "o1", "fd99::2") && can_ping(&h1, "d1", "fd99::2"));
    let gateway = inspect(&h1, "o1", "{{.NetworkSettings.Networks.only.IPv6Gateway}}");
    assert_eq!(
        h1.ok("docker exec o1 ip -6 route show default"),
        format!("default via {gateway} dev eth0  metric 1024")
    );
    // Subnet, gateway and container address can be chosen.
    h1.ok("docker network create --ipv6 --subnet 10.61.0.0/24 --subnet fd61::/64 --gateway fd61::9 --aux-address host1=fd61::1 chosen");
    run(&h1, "c1", "--network chosen");
    run(&h1, "c2", "--network chosen --ip 10.61.0.77 --ip6 fd61::77");
    assert_eq!(
        (
            address_v6(&h1, "c1", "chosen").as_str(),
            address_v6(&h1, "c2", "chosen").as_str()
        ),
        ("fd61::2", "fd61::77")
    );
    assert!(can_ping(&h1, "c1", "fd61::77") && can_ping(&h1, "c1", "fd61::9"));
    assert_errors(
        &h1,
        &[
            row(
                "docker run --rm --network chosen --ip6 fd61::77 busybox true",
                125,
                "failed to set up container networking: Address already in use",
            ),
            row(
                "docker run --rm --network chosen --ip6 fd62::77 busybox true",
                125,
                "invalid config for network chosen: invalid endpoint settings:\nno configured subnet or ip-range contain the IP address fd62::77",
            ),
            row(
                "docker network create --ipv6 --subnet fd61::1/64 x",
                1,
                "invalid network config:\ninvalid subnet fd61::1/64: it should be fd61::/64",
            ),
            row(
                "docker network create --ipv6 --subnet fd61::/48 x",
                1,
                "Pool overlaps with other one on this address space",
            ),
            row(
                "docker network create --ipv4=false x",
                1,
                "IPv4 or IPv6 must be enabled",
            ),
        ],
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn ipv6_clients_reach_published_ports_of_ipv4_only_containers() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    run(&h1, "four", "-p 8200:80 -p [::]:8201:80");
    assert_eq!(h1.ok("docker exec four ip -6 -o addr show eth0"), "");
    h1.ok("docker exec -d four nc -ll -p 80 -e sh -c 'cat; echo four'");
    assert_eq!(
        h1.ok("docker port four | sort"),
        "80/tcp -> 0.0.0.0:8200\n80/tcp -> [::]:8200\n80/tcp -> [::]:8201"
    );
    let assert_served = || {
        for port in [8200, 8201] {
            for (from, at) in [(&h1, "::1"), (&h1, "fd99::1"), (&h2, "fd99::1")] {
                let at = format!("{at} {port}");
                eventually_eq(10, "four".to_string(), || connect(from, &at));
            }
        }
    };
    assert_served();
    assert_eq!(connect(&h1, "127.0.0.1 8201"), "");
    if !skip_part_on_docker() {
        // An open connection and new ones work while the daemon is down, and after it is back.
        let slow = "(sleep 2; echo hello) | busybox nc -w5 fd99::1 8200";
        let slow = Background::start(&h2, &format!("sh -c '{slow}'"));
        h1.kill_daemon().unwrap();
        assert_served();
        eventually_eq(15, "hello\nfour\n".to_string(), || slow.output());
        start_daemon(&h1, &[]);
        assert_served();
    }
    // The ports are free as soon as the container is removed.
    h1.ok("docker rm -f four");
    assert_eq!(connect(&h2, "fd99::1 8200"), "");
    run(&h1, "next", "-p 8200:80 -p [::]:8201:80");
    // A container that has IPv6 disabled by sysctl gets no address, and no AAAA record.
    h1.ok("docker network create --ipv6 --subnet fd67::/64 dual");
    run(&h1, "peer", "--network dual");
    run(
        &h1,
        "off",
        "--network dual --sysctl net.ipv6.conf.all.disable_ipv6=1",
    );
    assert_eq!(h1.ok("docker exec off ip -6 -o addr"), "");
    if !skip_part_on_docker() {
        let address = "{{.NetworkSettings.Networks.dual.GlobalIPv6Address}}";
        assert_eq!(inspect(&h1, "off", address), "");
        let found = h1.ok("docker exec peer nslookup off; docker exec peer nslookup peer");
        assert_eq!(found.matches("fd67:").count(), 1, "{found}");
        // IPv4 works with an MTU below the minimum of IPv6.
        h1.ok("docker network create -o com.docker.network.driver.mtu=1200 short");
        run(&h1, "short", "--network short");
        assert!(can_ping(&h1, "short", &h2.addr.to_string()));
        assert_errors(
            &h1,
            &[row(
                "docker network create --ipv6 -o com.docker.network.driver.mtu=1200 x",
                1,
                "invalid MTU number: 1200 (IPv6 needs 1280)",
            )],
        );
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn ports_are_published_for_ipv4_and_ipv6() {
    if skip_on_docker("Docker 20.10 has no NAT for IPv6 by default") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    h1.ok("docker network create --ipv6 --subnet fd62::/64 dual");
    h1.ok("docker network create --ipv6 --subnet fd63::/64 -o com.docker.network.bridge.gateway_mode_ipv6=routed routed");
    for (name, options) in [
        (
            "web",
            "--network dual -p 8080:80 -p 20000-20999:20000-20999",
        ),
        ("open", "--network routed -p 8090:80"),
    ] {
        run(&h1, name, options);
        for port in [80, 20777] {
            h1.ok(&format!("docker exec -d {name} nc -ll -p {port} -e sh -c 'echo {name}; netstat -tn | grep -o \"fd99::2\" | head -1'"));
        }
    }
    eventually_eq(10, "web\nfd99::2".to_string(), || {
        connect(&h2, "fd99::1 8080")
    });
    assert!(connect(&h2, &format!("{} 8080", h1.addr)).starts_with("web"));
    for at in ["127.0.0.1 8080", "fd99::1 8080"] {
        assert!(connect(&h1, at).starts_with("web"), "{at}");
    }
    let calls = "/proc/sys/net/bridge/bridge-nf-call-ip6tables";
    for setting in [0, 1] {
        if h1.sh(&format!("echo {setting} > {calls}")).status != 0 {
            lab::skip_part("this kernel has not loaded br_netfilter");
        }
        for at in ["::1 8080", "::1 20777"] {
            assert!(connect(&h1, at).starts_with("web"), "{at}, {setting}");
        }
    }
    // A port published on [::1] is reached from the host only.
    h1.ok("docker network create --ipv6 --subnet fd66::/64 local");
    for (name, network) in [("near", "dual"), ("nigh", "local")] {
        let port = if name == "near" { 8081 } else { 8082 };
        run(
            &h1,
            name,
            &format!("--network {network} -p [::1]:{port}:80"),
        );
        h1.ok(&format!(
            "docker exec -d {name} nc -ll -p 80 -e echo {name}"
        ));
        assert_eq!(
            h1.ok(&format!("docker port {name}")),
            format!("80/tcp -> [::1]:{port}")
        );
        eventually_eq(10, name.to_string(), || {
            connect(&h1, &format!("::1 {port}"))
        });
        assert_eq!(connect(&h2, &format!("fd99::1 {port}")), "");
    }
    h1.ok("docker rm -f near nigh && docker network rm local");
    assert!(connect(&h2, "fd99::1 20777").starts_with("web"));
    assert_eq!(
        h1.ok("docker port web 80 | sort"),
        "0.0.0.0:8080\n[::]:8080"
    );
    assert!(
        h1.ok("docker ps -f name=web --format '{{.Ports}}'")
            .contains("[::]:8080->80/tcp")
    );
    // Hairpin: the server reaches its own published port.
    let own = h1
        .sh("docker exec web nc -w1 fd99::1 8080 </dev/null")
        .stdout;
    assert!(own.starts_with("web"), "{own}");
    // With gateway mode `routed` for IPv6, the port is open at the container's own address; only IPv4 is translated.
    h2.ok("ip -6 route add fd63::/64 via fd99::1; ip -6 route add fd62::/64 via fd99::1");
    let open = address_v6(&h1, "open", "routed");
    eventually_eq(10, "open\nfd99::2".to_string(), || {
        connect(&h2, &format!("{open} 80"))
    });
    assert_eq!(connect(&h2, &format!("{open} 20777")), "");
    assert_eq!(connect(&h2, "fd99::1 8090"), "");
    assert!(connect(&h2, &format!("{} 8090", h1.addr)).starts_with("open"));
    // On the other network, container addresses are not reached directly.
    let web = address_v6(&h1, "web", "dual");
    assert_eq!(connect(&h2, &format!("{web} 80")), "");
    assert_errors(
        &h1,
        &[row(
            "docker run --rm --network dual -p [fd99::1]:8080:80 busybox true 2>&1 | grep -o 'Bind for .*' >&2",
            0,
            "Bind for [fd99::1]:8080 failed: port is already allocated",
        )],
    );
    // A container gets IPv6 from a second network: the default route moves there, and its ports stay published.
    h1.ok("docker network create --subnet 10.64.0.0/24 four && docker network create --ipv6 --ipv4=false --subnet fd65::/64 sixth");
    run(&h1, "both", "--network four -p 8100:80");
    h1.ok("docker exec -d both nc -ll -p 80 -e echo both");
    for connected in [false, true] {
        if connected {
            h1.ok("docker network connect sixth both");
        }
        assert_eq!(
            h1.ok("docker port both | sort"),
            "80/tcp -> 0.0.0.0:8100\n80/tcp -> [::]:8100"
        );
        eventually_eq(10, "both".to_string(), || connect(&h2, "fd99::1 8100"));
    }
    assert!(
        h1.ok("docker exec both ip -6 route show default")
            .contains("via fd65::1")
    );
    assert!(can_ping(&h1, "both", "fd99::2") && can_ping(&h1, "both", &h2.addr.to_string()));
    h1.ok("docker network disconnect sixth both");
    eventually_eq(10, "both".to_string(), || connect(&h2, "fd99::1 8100"));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_link_local_client_is_refused_and_does_not_hang() {
    if skip_on_docker("Docker's proxy answers it") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("ip addr add fe80::1/64 dev eth0 nodad && docker network create --ipv6 dual");
    h2.ok("ip addr add fe80::2/64 dev eth0 nodad");
    h1.ok("docker run -d --stop-timeout 0 --network dual -p 8080:80 busybox httpd -f");
    h2.ok("ping -c 1 -w 10 fe80::1%eth0");
    // curl ends with 7 if it cannot connect, and with 28 at its time limit.
    assert_eq!(
        h2.sh("curl -gs -m 10 'http://[fe80::1%25eth0]:8080/'")
            .status,
        7
    );
    lab.assert_clean();
}
