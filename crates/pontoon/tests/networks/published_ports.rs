//! Published ports of containers: client addresses, ranges, automatic choice, conflicts.

use crate::common::background::Background;
use crate::common::container::{address, inspect, run, unclaimed_datagrams};
use crate::common::error_table::{assert_errors, row};
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, client_address_seen};
use crate::common::{
    Shell as _, TestLab, eventually_eq, skip_on_docker, skip_part_on_docker, wait_for_listener,
};
use lab::Host;

#[lab::test(full)]
fn server_sees_the_clients_address() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create --subnet 10.71.0.0/24 one && docker network create --subnet 10.72.0.0/24 two");
    h1.ok(&format!(
        "docker run -d --name web --stop-timeout 0 --network one -p 8080:80 {CLIENT_ADDRESS_SERVER}"
    ));
    run(&h1, "near", "--network one");
    run(&h1, "far", "--network two");
    let own = h1.addr.to_string();
    let seen = |from: &Host, at: &str| client_address_seen(from, "", at, 8080);
    eventually_eq(5, h2.addr.to_string(), || seen(&h2, &own));
    let outside = lab.outside();
    assert_eq!(seen(&outside, &own), outside.addr.to_string());
    // The host itself. A connection from its loopback address gets the bridge's address as source.
    let gateway = "10.71.0.1";
    assert_eq!(seen(&h1, "127.0.0.1"), gateway);
    let local = seen(&h1, &own);
    assert!(local == own || skip_part_on_docker(), "{local}");
    // A container on the same network is seen as the gateway, one on another network with its own address.
    assert_eq!(
        client_address_seen(&h1, "docker exec near", &own, 8080),
        gateway
    );
    assert_eq!(
        client_address_seen(&h1, "docker exec web", &own, 8080),
        gateway
    );
    if !skip_part_on_docker() {
        let far = address(&h1, "far", "two");
        assert_eq!(client_address_seen(&h1, "docker exec far", &own, 8080), far);
    }
    // A container on another network does not reach the server directly.
    let web = address(&h1, "web", "one");
    assert_eq!(client_address_seen(&h1, "docker exec far", &web, 80), "");
    assert_eq!(
        client_address_seen(&h1, "docker exec near", &web, 80),
        address(&h1, "near", "one")
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn port_ranges_take_one_firewall_element_each() {
    if skip_on_docker("Docker 20.10 starts a proxy for each port, which takes too long") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    run(&h1, "first", "-p 7000:80");
    let elements = |what: &str| {
        let line = format!("nft list {what} | tr ',' '\\n' | grep -c ' \\. '");
        h1.sh(&line).stdout.trim().to_string()
    };
    let resident = || -> i64 {
        let pid = h1.daemon_pid().unwrap();
        let line = h1.ok(&format!("grep VmRSS /proc/{pid}/status"));
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let before = resident();
    run(
        &h1,
        "wide",
        "-p 20000-35999:20000-35999 -p 8000-8099:9000-9099 -p 40000-40099:30000-30099/udp",
    );
    println!("16,000 ports and two ranges: {} KiB", resident() - before);
    // Each count has one line for the map's type beside its elements.
    assert_eq!(elements("map ip pontoon ranges"), "4");
    assert_eq!(elements("map ip pontoon shifts"), "3");
    assert_eq!(elements("set ip pontoon published_ranges"), "4");
    let answers = |port: u16| format!("nc -ll -p {port} -e echo {port}");
    for port in [20000, 27182, 35999, 9000, 9042, 9099] {
        h1.ok(&format!("docker exec -d wide {}", answers(port)));
    }
    let ask = |port: u16| {
        h2.sh(&format!("busybox nc -w1 {} {port} </dev/null", h1.addr))
            .stdout
    };
    for (port, inside) in [
        (20000, 20000),
        (27182, 27182),
        (35999, 35999),
        (8000, 9000),
        (8042, 9042),
        (8099, 9099),
    ] {
        eventually_eq(10, format!("{inside}\n"), || ask(port));
    }
    assert_eq!(ask(36000), "");
    // UDP, where the published ports are above the container's.
    let arrived = || unclaimed_datagrams(&h1, "wide");
    assert_eq!(arrived(), "0");
    h2.ok(&format!("bash -c 'echo hi > /dev/udp/{}/40077'", h1.addr));
    eventually_eq(20, "1".to_string(), arrived);
    assert!(h1.ok("docker port wide 27182").starts_with("0.0.0.0:27182"));
    assert!(h1.ok("docker port wide 9042").starts_with("0.0.0.0:8042"));
    assert_eq!(h1.ok("docker port wide | grep -c 0.0.0.0"), "16200");
    assert_errors(
        &h1,
        &[row(
            "docker run --rm -p 30000:80 busybox true 2>&1 | grep -o 'Bind for .*[^.]' >&2",
            0,
            "Bind for 0.0.0.0:30000 failed: port is already allocated",
        )],
    );
    // A removed range leaves nothing. A range that contains a port in use on the host is refused.
    h1.ok("docker rm -f wide");
    assert_eq!(elements("map ip pontoon ranges"), "1");
    let _holder = Background::start(&h1, "busybox nc -ll -p 21000 -e true");
    wait_for_listener(&h1, 21000);
    let refused = h1.sh("docker run --rm -p 20000-35999:20000-35999 busybox true");
    let text =
        "failed to bind host port for 0.0.0.0:21000:172.17.0.3:21000/tcp: address already in use";
    assert!(refused.stderr.contains(text), "{}", refused.stderr);
    assert_eq!(elements("map ip pontoon ranges"), "1");
    lab.assert_clean();
}

#[lab::test(full)]
fn engine_chooses_free_host_ports() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "all", "-P --expose 80 --expose 81-83 --expose 53/udp");
    let ports = h1.ok("docker port all | grep -c 0.0.0.0");
    assert_eq!(ports, "5");
    let named = h1.ok("docker port all | grep -v '::' | cut -d' ' -f1 | sort | tr '\\n' ' '");
    assert_eq!(named, "53/udp 80/tcp 81/tcp 82/tcp 83/tcp");
    // Each container gets one host port of the range, until the range is exhausted.
    for (name, port) in [("p1", "9000"), ("p2", "9001")] {
        run(&h1, name, "-p 127.0.0.1:9000-9001:80");
        assert_eq!(
            h1.ok(&format!("docker port {name} 80")),
            format!("127.0.0.1:{port}")
        );
    }
    assert_errors(
        &h1,
        &[
            row(
                "docker run --rm -p 127.0.0.1:9000-9001:80 busybox true 2>&1 | grep -o 'all ports are allocated' >&2",
                0,
                "all ports are allocated",
            ),
            row(
                "docker run --rm -p 127.0.0.1:9001:80/icmp busybox true",
                125,
                "invalid proto: icmp…",
            ),
        ],
    );
    // The same port is free on another address and for another protocol.
    run(
        &h1,
        "p3",
        &format!("-p {}:9000:80 -p 127.0.0.1:9000:80/udp", h1.addr),
    );
    // A port that a process on the host listens on is refused.
    let _holder = Background::start(&h1, "busybox nc -ll -p 9500 -e true");
    wait_for_listener(&h1, 9500);
    let refused = h1.sh("docker run --rm -p 9500:80 busybox true").stderr;
    assert!(refused.contains("address already in use"), "{refused}");
    if !skip_part_on_docker() {
        run(&h1, "sctp", "-p 9600:80/sctp");
        assert!(
            h1.ok("nft list map ip pontoon ports")
                .contains("sctp . 9600 :")
        );
        assert_eq!(h1.ok("docker port sctp"), "80/sctp -> 0.0.0.0:9600");
    }
    assert_eq!(
        h1.ok("docker ps --format '{{.Ports}}' -f name=^p2$"),
        "127.0.0.1:9001->80/tcp"
    );
    assert_eq!(
        inspect(&h1, "p2", "{{json .NetworkSettings.Ports}}"),
        r#"{"80/tcp":[{"HostIp":"127.0.0.1","HostPort":"9001"}]}"#
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn chosen_ports_spare_those_that_the_host_has_reserved() {
    if skip_on_docker("Docker does so from 29.6 on") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("sysctl net.ipv4.ip_local_port_range='40000 40999' net.ipv4.ip_local_reserved_ports=40000-40899,40901");
    run(&h1, "chosen", "-p 80 -p 81");
    let ports = h1.ok("docker port chosen | sed -n 's/.*0.0.0.0://p' | sort | xargs");
    assert_eq!(ports, "40900 40902");
    run(&h1, "named", "-p 40000:80");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_port_follows_its_container_to_another_address_of_the_host() {
    if skip_on_docker("Docker 20.10 has another order of gateways") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create edge");
    h1.ok("docker network create -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 private");
    h1.ok(&format!(
        "docker run -d --name web --stop-timeout 0 --network private -p 8080:80 {CLIENT_ADDRESS_SERVER}"
    ));
    let seen = |from: &Host, at: &str| client_address_seen(from, "", at, 8080);
    let public = h1.addr.to_string();
    for _ in 0..2 {
        h1.ok("docker network connect edge web");
        eventually_eq(10, h2.addr.to_string(), || seen(&h2, &public));
        h1.ok("docker network disconnect edge web");
        assert_eq!(h1.ok("docker port web 80"), "127.0.0.1:8080");
        assert_eq!(seen(&h2, &public), "");
        assert_ne!(seen(&h1, "127.0.0.1"), "");
    }
    // A connect that fails leaves the port reserved where it was.
    run(&h1, "other", &format!("-p {public}:8080:80"));
    let refused = h1.sh("docker network connect edge web").stderr;
    assert!(refused.contains("port is already allocated"), "{refused}");
    assert_eq!(h1.ok("ss -Hltn 'src 127.0.0.1:8080' | wc -l"), "1");
    lab.assert_clean();
}
