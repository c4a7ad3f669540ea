//! IPv6 on overlay networks, and hosts that use IPv6 between each other.

use std::collections::BTreeSet;

use crate::common::container::{
    address, address_v6, can_ping_v6, can_ping_with_size, pid, resolve_v6, run,
};
use crate::common::error_table::{assert_errors, row};
use crate::common::http_service::{HOSTNAME_SERVER, responders, send_requests};
use crate::common::swarm::{CREATE_SERVICE, task_on, virtual_ips, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, eventually_eq, skip_on_docker, start_daemon,
    wait_until,
};
use crate::service_vip::wait_for_tasks;
use lab::Host;

/// Waits until the containers (one on each host, in order) reach each other by IPv6, by address and by name.
pub fn wait_for_ipv6_connectivity(hosts: &[Host], network: &str, names: &[&str]) {
    let addresses: Vec<_> = hosts
        .iter()
        .zip(names)
        .map(|(host, name)| address_v6(host, name, network))
        .collect();
    for (host, from) in hosts.iter().zip(names) {
        for (name, to) in names.iter().zip(&addresses) {
            eventually_eq(10, [to.clone()].into(), || resolve_v6(host, from, name));
            // 1,400 bytes with the headers of IPv6 and ICMP.
            wait_until(10, &format!("{from} reaches {to}"), || {
                can_ping_v6(host, from, to, 1352)
            });
            assert!(can_ping_v6(host, from, name, 56), "{from} to {name}");
        }
    }
}

/// Number of neighbour solicitations that arrived in a namespace.
fn neighbour_solicitations(host: &Host, pid: &str) -> String {
    host.ok(&format!(
        "nsenter -t {pid} -n cat /proc/net/snmp6 | grep Icmp6InNeighborSolicits"
    ))
}

#[lab::test(quick)]
fn containers_on_all_hosts_reach_each_other_by_ipv6() {
    if skip_on_docker("Docker assigns IPv6 addresses, but does not announce them to other nodes") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    let create = "docker network create -d overlay --attachable --ipv6";
    hosts[0].ok(&format!("{create} any"));
    hosts[0].ok(&format!(
        "{create} --subnet 10.61.0.0/24 --subnet fd61::/64 --gateway fd61::99 both"
    ));
    let shown = |network: &str| {
        let format = "{{.EnableIPv6}}{{range .IPAM.Config}} {{.Subnet}} {{.Gateway}}{{end}}";
        hosts[0].ok(&format!("docker network inspect -f '{format}' {network}"))
    };
    assert_eq!(
        shown("both"),
        "true 10.61.0.0/24 10.61.0.1 fd61::/64 fd61::99"
    );
    let any = shown("any");
    let subnet = any.split(' ').nth(3).unwrap();
    assert!(
        subnet.starts_with("fd") && subnet.ends_with("::/64"),
        "{any}"
    );
    for (i, host) in hosts.iter().enumerate() {
        run(host, &format!("a{i}"), "--network any");
        let chosen = if i == 1 { "--ip6 fd61::77" } else { "" };
        run(host, &format!("b{i}"), &format!("--network both {chosen}"));
    }
    assert_eq!(address_v6(&hosts[1], "b1", "both"), "fd61::77");
    assert_eq!(
        hosts[0].ok("docker exec b0 tail -2 /etc/hosts | cut -f1 | head -c 6"),
        "10.61."
    );
    for (network, names) in [("any", ["a0", "a1", "a2"]), ("both", ["b0", "b1", "b2"])] {
        wait_for_ipv6_connectivity(&hosts, network, &names);
    }
    // Neighbour solicitations are answered locally: none reaches another host.
    let quiet = pid(&hosts[2], "b2");
    let before = neighbour_solicitations(&hosts[2], &quiet);
    let ping = "for n in $(seq 10); do ping -6 -q -c1 -W1 fd61::77 && exit; done; false";
    hosts[0].ok(&format!(
        "docker run --rm --network both busybox sh -c '{ping}'"
    ));
    assert_eq!(neighbour_solicitations(&hosts[2], &quiet), before);

    // A restarted daemon still has the peers.
    hosts[2].kill_daemon().unwrap();
    start_daemon(&hosts[2], &[]);
    let to = address_v6(&hosts[0], "b0", "both");
    assert!(can_ping_v6(&hosts[2], "b2", &to, 56));
    // A removed container's name and address are gone everywhere.
    hosts[0].ok("docker rm -f b0");
    eventually_eq(20, BTreeSet::new(), || resolve_v6(&hosts[2], "b2", "b0"));
    assert!(!can_ping_v6(&hosts[2], "b2", &to, 56));

    let tasks =
        format!("{CREATE_SERVICE} --network both --replicas 3 --endpoint-mode dnsrr --name rr");
    hosts[0].ok(&format!("{tasks} busybox sleep 1d"));
    wait_for_replicas(20, &hosts[0], "rr", "3/3");
    for name in ["rr", "tasks.rr"] {
        eventually_eq(10, 3, || resolve_v6(&hosts[2], "b2", name).len());
    }
    for task in resolve_v6(&hosts[2], "b2", "rr") {
        wait_until(10, &format!("b2 reaches {task}"), || {
            can_ping_v6(&hosts[2], "b2", &task, 56)
        });
    }
    assert_errors(
        &hosts[0],
        &[row(
            "docker network create -d overlay --ipv6 --opt com.docker.network.driver.mtu=1300 x",
            1,
            "network x: an MTU of 1300 leaves 1250 bytes inside the tunnel, and IPv6 needs 1280",
        )],
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn service_has_a_virtual_ip_for_ipv4_and_ipv6() {
    if skip_on_docker("Docker 20.10 has no IPv6 between the nodes of a swarm") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    hosts[0].ok("docker network create -d overlay --attachable --ipv6 --subnet fd61::/64 both");
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} --name web --network both --replicas 3 {HOSTNAME_SERVER}"
    ));
    for (i, host) in hosts.iter().enumerate() {
        let client = format!("c{i}");
        run(host, &client, "--network both");
        // The address is usable at once: duplicate address detection is off.
        let pid = pid(host, &client);
        let waiting = host.ok(&format!("nsenter -t {pid} -n ip -6 addr show tentative"));
        assert_eq!(waiting, "", "{}", host.name);
    }
    wait_for_replicas(20, &hosts[0], "web", "3/3");
    let vips = virtual_ips(&hosts[0], "web");
    let vip = vips[1].strip_suffix("/64").unwrap().to_owned();
    assert!(vip.starts_with("fd61::"), "{vips:?}");
    for (i, host) in hosts.iter().enumerate() {
        let client = format!("c{i}");
        eventually_eq(10, [vip.clone()].into(), || {
            resolve_v6(host, &client, "web")
        });
        wait_for_tasks(host, &client, resolve_v6);
        let seen = responders(host, &format!("docker exec {client}"), &vip, 40);
        assert!(seen.len() == 3 && !seen.contains("FAILED"), "{seen:?}");
        assert!(
            can_ping_v6(host, &client, "web", 1352),
            "ping from {}",
            host.name
        );
        // A process in the container's namespace but not in its cgroup reaches the service by route.
        let pid = pid(host, &client);
        let seen = responders(host, &format!("nsenter -t {pid} -n"), &vip, 40);
        assert!(seen.len() == 3 && !seen.contains("FAILED"), "{seen:?}");
        // A task reaches its own service, too.
        let task = task_on(host, "web");
        assert_eq!(
            responders(host, &format!("docker exec {task}"), &vip, 40).len(),
            3
        );
    }
    hosts[0].ok("docker service scale -d web=1");
    eventually_eq(20, 1, || resolve_v6(&hosts[2], "c2", "tasks.web").len());
    let seen = responders(&hosts[2], "docker exec c2", &vip, 40);
    assert!(seen.len() == 1 && !seen.contains("FAILED"), "{seen:?}");
    assert!(can_ping_v6(&hosts[2], "c2", "web", 56));
    lab.assert_clean();
}

#[lab::test(full)]
fn swarm_works_between_hosts_with_ipv6_addresses() {
    if skip_on_docker("Docker 20.10 has no IPv6 between the nodes of a swarm") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    h1.ok("docker swarm init --advertise-addr fd99::1");
    let token = h1.ok("docker swarm join-token -q worker");
    h2.ok(&format!(
        "docker swarm join --advertise-addr fd99::2 --token {token} [fd99::1]:2377"
    ));
    h1.ok("docker network create -d overlay --attachable --ipv6 both");
    run(&h1, "c1", "--network both");
    run(&h2, "c2", "--network both");
    assert_eq!(
        h2.ok("docker exec c2 cat /sys/class/net/eth0/mtu"),
        "1430",
        "VXLAN over IPv6 has longer headers"
    );
    let (four, six) = (address(&h2, "c2", "both"), address_v6(&h2, "c2", "both"));
    // The largest packets that fit: the payload and the headers of IP and ICMP.
    wait_until(10, "IPv4 passes the tunnel over IPv6", || {
        can_ping_with_size(&h1, "c1", &four, 1402)
    });
    wait_until(10, "IPv6 passes the tunnel over IPv6", || {
        can_ping_v6(&h1, "c1", &six, 1382)
    });
    let peers = h1.ok("docker network inspect -f '{{range .Peers}}{{.IP}} {{end}}' both");
    let peers: BTreeSet<&str> = peers.split_whitespace().collect();
    assert_eq!(peers, ["fd99::1", "fd99::2"].into());
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network both -p 8080:80 --replicas 2 {}",
        crate::common::http_service::CLIENT_ADDRESS_SERVER
    ));
    wait_for_replicas(30, &h1, "web", "2/2");
    for host in [&h1, &h2] {
        wait_until(10, "the node's published port reaches both tasks", || {
            let answers = send_requests(&h1, "", &host.addr.to_string(), 8080, 20);
            (answers.failed, answers.servers.len()) == (0, 2)
        });
    }
    // A restarted manager keeps its addresses.
    h1.kill_daemon().unwrap();
    start_daemon(&h1, &[]);
    wait_until(20, "the manager answers", || {
        h1.sh("docker node ls").status == 0
    });
    assert!(can_ping_with_size(&h1, "c1", &four, 1402));
    lab.assert_clean();
}

/// `--advertise-addr` and `--data-path-addr` are of different address families.
#[lab::test(full)]
fn data_path_can_use_another_address_family_than_the_managers() {
    if skip_on_docker("Docker 20.10 has no IPv6 between the nodes of a swarm") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let hosts = lab.all_hosts();
    let both = |i: usize| (hosts[i].addr.to_string(), format!("fd99::{}", i + 1));
    for (i, host) in hosts.iter().enumerate() {
        host.ok(&format!("ip -6 addr add {}/64 dev eth0 nodad", both(i).1));
    }
    for v6 in [true, false] {
        let addresses = |i: usize| match (both(i), v6) {
            ((four, six), true) => (four, six),
            ((four, six), false) => (six, four),
        };
        let address_flags = |i: usize| {
            let (own, data) = addresses(i);
            format!("--advertise-addr {own} --data-path-addr {data}")
        };
        hosts[0].ok(&format!("docker swarm init {}", address_flags(0)));
        let token = hosts[0].ok("docker swarm join-token -q worker");
        let manager = match v6 {
            true => addresses(0).0,
            false => format!("[{}]", addresses(0).0),
        };
        hosts[1].ok(&format!(
            "docker swarm join {} --token {token} {manager}:2377",
            address_flags(1)
        ));
        hosts[0].ok("docker network create -d overlay --attachable --ipv6 both");
        run(&hosts[0], "c1", "--network both");
        run(&hosts[1], "c2", "--network both");
        let inside = if v6 { 1430 } else { 1450 };
        let mtu = hosts[1].ok("docker exec c2 cat /sys/class/net/eth0/mtu");
        assert_eq!(mtu, inside.to_string());
        let (four, six) = (
            address(&hosts[1], "c2", "both"),
            address_v6(&hosts[1], "c2", "both"),
        );
        wait_until(10, "IPv4 passes the tunnel", || {
            can_ping_with_size(&hosts[0], "c1", &four, inside - 28)
        });
        wait_until(10, "IPv6 passes the tunnel", || {
            can_ping_v6(&hosts[0], "c1", &six, inside - 48)
        });
        hosts[0].ok(&format!(
            "{CREATE_SERVICE} --name web --network both -p 8080:80 --replicas 2 {}",
            crate::common::http_service::CLIENT_ADDRESS_SERVER
        ));
        wait_for_replicas(30, &hosts[0], "web", "2/2");
        for host in &hosts {
            wait_until(10, "the node's published port reaches both tasks", || {
                let answers = send_requests(&hosts[0], "", &host.addr.to_string(), 8080, 20);
                (answers.failed, answers.servers.len()) == (0, 2)
            });
        }
        // Restarted nodes keep their addresses.
        for host in &hosts {
            host.kill_daemon().unwrap();
            start_daemon(host, &[]);
        }
        wait_until(20, "the manager answers", || {
            hosts[0].sh("docker node ls").status == 0
        });
        assert!(can_ping_with_size(&hosts[0], "c1", &four, inside - 28));
        for (host, name) in hosts.iter().zip(["c1", "c2"]).rev() {
            host.ok(&format!(
                "docker rm -f {name} && docker swarm leave --force"
            ));
        }
    }
    lab.assert_clean();
}
