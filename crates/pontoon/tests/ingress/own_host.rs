//! Every kind of client reaches every kind of published port of its own host.

use std::path::Path;

use lab::Host;

use crate::common::container::{pid, run};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, connect, eventually_eq, skip_on_docker,
    start_daemon, wait_until,
};

const SERVER: &str = "busybox nc -ll -p 80 -e echo hello";

/// Whether a server answers a client that runs behind the command `enter`.
fn answers(host: &Host, enter: &str, to: &str) -> bool {
    host.sh(&format!("{enter} busybox nc -w1 {to} </dev/null"))
        .stdout
        == "hello\n"
}

#[lab::test(full)]
fn all_clients_reach_all_published_ports_with_and_without_br_netfilter() {
    if skip_on_docker("Docker's routing mesh needs IPVS") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    add_ipv6_addresses(&[&h1]);
    h1.ok("docker network create -d overlay --attachable app");
    h1.ok("docker network create --ipv6 -o com.docker.network.bridge.enable_icc=false apart");
    for options in [
        "mesh -p 8080:80",
        // The routing mesh's port 80 must not capture the packets of the host-mode port.
        "host-mode -p mode=host,published=8081,target=80 -p 80:81 -l 'pontoon.allow.from=outside on 80'",
    ] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --network app --name {options} {SERVER}"
        ));
    }
    for options in [
        "proxy --network app -p 8082:80",
        "bridged -p 8083:80",
        "isolated --network apart -p 8084:80",
    ] {
        h1.ok(&format!(
            "docker run -d --stop-timeout 0 --name {options} {SERVER}"
        ));
    }
    run(&h1, "application", "--network app");
    run(&h1, "neighbour", "--network apart");
    let enter = |container: &str| format!("nsenter -n -t {}", pid(&h1, container));
    let mut clients = vec![("host", String::new())];
    for service in ["mesh", "host-mode"] {
        wait_for_replicas(60, &h1, service, "1/1");
        clients.push((service, enter(&task_on(&h1, service))));
    }
    let containers = ["proxy", "bridged", "isolated", "application", "neighbour"];
    clients.extend(containers.map(|name| (name, enter(name))));

    h1.stop_daemon().unwrap();
    start_daemon(&h1, &[]);
    h1.ok(&format!("{} drift", binary().display()));

    if !Path::new("/proc/sys/net/bridge").exists() {
        lab::skip_part("this kernel has not loaded br_netfilter");
    }
    for calls in [1, 0] {
        for tables in ["iptables", "ip6tables"] {
            h1.ok(&format!(
                "sysctl -e -w net.bridge.bridge-nf-call-{tables}={calls}"
            ));
        }
        for port in 8080..=8084 {
            let to = format!("{} {port}", h1.addr);
            eventually_eq(60, "hello".to_owned(), || connect(&lab.outside(), &to));
            for (name, enter) in &clients {
                let what = format!("{name} reaches port {port} (br_netfilter: {calls})");
                wait_until(60, &what, || answers(&h1, enter, &to));
            }
        }
        for name in ["isolated", "neighbour"] {
            let what = format!("{name} reaches the port by IPv6 (br_netfilter: {calls})");
            wait_until(60, &what, || answers(&h1, &enter(name), "fd99::1 8084"));
        }
        for (from, to) in [("application", "proxy"), ("isolated", "neighbour")] {
            assert_isolated(&h1, &enter(from), &enter(to));
        }
    }
    let explained = h1.sh(&format!(
        "{} network explain isolated neighbour",
        binary().display()
    ));
    assert!(explained.stdout.contains("keeps its containers apart"));
    h1.ok("nft list ruleset | unshare --net nft -f -");
    lab.assert_clean();
}

/// Checks that not even an ARP request gets from one container to the other on the bridge that has
/// their default routes.
fn assert_isolated(host: &Host, enter_from: &str, enter_to: &str) {
    let address = |enter: &str| {
        let route = host.json(&format!("{enter} ip -j route get {}", host.addr));
        route[0]["prefsrc"].as_str().unwrap().to_owned()
    };
    assert!(!answers(
        host,
        enter_from,
        &format!("{} 80", address(enter_to))
    ));
    let learned = host.ok(&format!(
        "{enter_to} ip neighbour show {}",
        address(enter_from)
    ));
    assert_eq!(learned, "");
}
