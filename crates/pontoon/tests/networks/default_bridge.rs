//! The default bridge and the daemon's flags for it.

use crate::common::container::{address, can_ping, inspect, run};
use crate::common::{
    Shell as _, TestLab, eventually_eq, is_docker, skip_on_docker, skip_part_on_docker,
    start_daemon,
};

#[lab::test(full)]
fn daemon_flags_configure_the_default_bridge() {
    let mut flags = vec![
        "--bip=10.50.0.1/24",
        "--fixed-cidr=10.50.0.128/25",
        "--ip-masq=false",
        "--mtu=1400",
        "--ip=127.0.0.1",
    ];
    if !is_docker() {
        flags.extend([
            "--ipv6",
            "--bip6=fd50::1/64",
            "--host-gateway-ip=192.0.2.7",
            "--default-network-opt=bridge=com.docker.network.driver.mtu=1350",
        ]);
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    start_daemon(&h1, &flags);
    h1.import_busybox().unwrap();
    assert!(h1.ok("ip -o addr show docker0").contains("10.50.0.1/24"));
    run(&h1, "c1", "-p 8080:80 --add-host up:host-gateway");
    let ip = address(&h1, "c1", "bridge");
    assert_eq!(
        ip.rsplit_once('.').unwrap().1.parse::<u8>().unwrap() & 128,
        128,
        "{ip}"
    );
    assert_eq!(h1.ok("docker port c1"), "80/tcp -> 127.0.0.1:8080");
    assert_eq!(h1.ok("docker exec c1 cat /sys/class/net/eth0/mtu"), "1400");
    // Without masquerading, packets leave with the container's address: answers need a route.
    assert!(!can_ping(&h1, "c1", &h2.addr.to_string()));
    h2.ok(&format!("ip route add 10.50.0.0/24 via {}", h1.addr));
    assert!(can_ping(&h1, "c1", &h2.addr.to_string()));
    if !skip_part_on_docker() {
        assert!(
            h1.ok("docker exec c1 cat /etc/hosts")
                .contains("192.0.2.7\tup")
        );
        let six = inspect(&h1, "c1", "{{.NetworkSettings.GlobalIPv6Address}}");
        assert_eq!(six, "fd50::2");
        run(&h1, "c2", "");
        assert!(can_ping(&h1, "c2", &six) && can_ping(&h1, "c2", "fd50::1"));
        h1.ok("docker network create n1 && docker network create -o com.docker.network.driver.mtu=1300 n2");
        let mtu = |network: &str| {
            h1.ok(&format!(
                "docker run --rm --network {network} busybox cat /sys/class/net/eth0/mtu"
            ))
        };
        assert_eq!((mtu("n1").as_str(), mtu("n2").as_str()), ("1350", "1300"));
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn existing_bridge_or_none_instead_of_docker0() {
    if skip_on_docker("Docker 20.10 takes the bridge's first address") {
        return;
    }
    let lab = TestLab::without_daemons(&[1, 1]);
    let [h1, h2] = lab.hosts();
    h1.ok("ip link add br9 type bridge && ip addr add 10.52.0.9/24 dev br9 && ip addr add 10.51.0.9/24 dev br9 && ip link set br9 up");
    for (host, flags) in [
        (
            &h1,
            &[
                "-b",
                "br9",
                "--default-gateway=10.51.0.200",
                "--fixed-cidr=10.51.0.128/26",
                "--iptables=false",
            ][..],
        ),
        (&h2, &["-b", "none", "--icc=true"]),
    ] {
        start_daemon(host, flags);
        host.import_busybox().unwrap();
    }
    // With `--iptables=false` a process forwards published ports.
    run(&h1, "c1", "-p 8080:80");
    assert!(address(&h1, "c1", "bridge").starts_with("10.51.0.1"));
    h1.ok("docker exec -d c1 nc -ll -p 80 -e echo c1");
    for at in ["127.0.0.1", "::1", &h1.addr.to_string()] {
        eventually_eq(10, "c1\n".to_string(), || {
            h1.sh(&format!("busybox nc -w1 {at} 8080 </dev/null"))
                .stdout
        });
    }
    assert!(!h1.ok("nft list ruleset").contains("8080"));
    assert!(can_ping(&h1, "c1", "10.51.0.9"));
    assert!(
        h1.ok("docker exec c1 ip route show default")
            .starts_with("default via 10.51.0.200 ")
    );
    assert_ne!(h1.sh("ip link show docker0").status, 0);
    // The administrator's bridge is still there afterwards.
    h1.ok("docker rm -f c1");
    assert_eq!(
        h2.ok("docker network ls --format '{{.Name}}' | sort | tr '\\n' ' '"),
        "host none"
    );
    if !skip_part_on_docker() {
        for network in ["", "--network bridge"] {
            let links = format!("docker run --rm {network} busybox ls /sys/class/net");
            assert_eq!(h2.ok(&links), "lo");
        }
    }
    h1.stop_daemon().unwrap();
    assert!(h1.ok("ip -4 -o addr show br9").contains("10.51.0.9/24"));
    h1.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn new_rules_apply_although_containers_have_outlasted_the_restart() {
    if skip_on_docker("its containers end with the daemon") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "old", "-p 8080:80");
    run(&h1, "other", "");
    let other = address(&h1, "other", "bridge");
    assert!(can_ping(&h1, "old", &other));
    h1.stop_daemon().unwrap();
    start_daemon(&h1, &["--ip=127.0.0.1", "--icc=false"]);
    run(&h1, "new", "-p 8081:80");
    assert_eq!(h1.ok("docker port new"), "80/tcp -> 127.0.0.1:8081");
    assert!(!can_ping(&h1, "old", &other));
    h1.ok("docker restart -t 0 old");
    assert_eq!(h1.ok("docker port old"), "80/tcp -> 127.0.0.1:8080");
    lab.assert_clean();
}
