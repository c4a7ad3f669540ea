//! Overlay networks without IPv4, and with several subnets of each address family. Docker's managers support neither.

use std::collections::BTreeSet;

use crate::common::container::{
    address, address_v6, can_ping, can_ping_v6, can_ping_without_daemon, inspect, pid, resolve_v6,
    run,
};
use crate::common::dns_server::dig_status;
use crate::common::error_table::{assert_errors, row};
use crate::common::http_service::{HOSTNAME_SERVER, responders};
use crate::common::swarm::{CREATE_SERVICE, task_on, virtual_ips, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, start_daemon, wait_until};
use crate::overlay_ipv6::wait_for_ipv6_connectivity;
use crate::service_vip::wait_for_tasks;
use lab::Host;

#[lab::test(full)]
fn ipv6_only_overlay_connects_containers_and_services() {
    if skip_on_docker("Docker 20.10 has no IPv6 between the nodes of a swarm") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    let create = "docker network create -d overlay --attachable";
    hosts[0].ok(&format!(
        "{create} --ipv6 --ipv4=false --subnet fd61::/64 six && {create} four"
    ));
    let format =
        "{{.EnableIPv4}} {{.EnableIPv6}}{{range .IPAM.Config}} {{.Subnet}} {{.Gateway}}{{end}}";
    let shown = |host: &Host| host.ok(&format!("docker network inspect -f '{format}' six"));
    assert_eq!(shown(&hosts[0]), "false true fd61::/64 fd61::1");
    for (i, host) in hosts.iter().enumerate() {
        let chosen = if i == 1 { "--ip6 fd61::77" } else { "" };
        run(host, &format!("c{i}"), &format!("--network six {chosen}"));
    }
    // Workers know the network once they run a container on it.
    assert_eq!(shown(&hosts[2]), "false true fd61::/64 fd61::1");
    assert_eq!(address_v6(&hosts[1], "c1", "six"), "fd61::77");
    assert_eq!(
        inspect(
            &hosts[1],
            "c1",
            "{{.NetworkSettings.Networks.six.IPAddress}}"
        ),
        ""
    );
    assert_eq!(hosts[1].ok("docker exec c1 ip -4 -o addr show eth0"), "");
    let names = hosts[1].ok("docker exec c1 tail -1 /etc/hosts | cut -f1");
    assert_eq!(names, "fd61::77");
    wait_for_ipv6_connectivity(&hosts, "six", &["c0", "c1", "c2"]);
    // An A query for an existing name gets an empty answer, not NXDOMAIN.
    let own = pid(&hosts[0], "c0");
    assert_eq!(dig_status(&hosts[0], &own, "c2 A"), "NOERROR 0");
    assert_eq!(dig_status(&hosts[0], &own, "c2 AAAA"), "NOERROR 1");

    // A container can be on an IPv4 network, too.
    run(&hosts[0], "d0", "--network four");
    run(&hosts[2], "d2", "--network six");
    hosts[2].ok("docker network connect four d2");
    for name in ["d0", "c0", "c1"] {
        wait_until(10, &format!("d2 reaches {name}"), || {
            can_ping(&hosts[2], "d2", name)
        });
    }

    let servers = format!("{CREATE_SERVICE} --network six --replicas 3");
    hosts[0].ok(&format!("{servers} --name web {HOSTNAME_SERVER}"));
    hosts[0].ok(&format!(
        "{servers} --name rr --endpoint-mode dnsrr {HOSTNAME_SERVER}"
    ));
    for service in ["web", "rr"] {
        wait_for_replicas(30, &hosts[0], service, "3/3");
    }
    let vips = virtual_ips(&hosts[0], "web");
    assert_eq!(vips.len(), 1, "{vips:?}");
    let vip = vips[0].strip_suffix("/64").unwrap().to_owned();
    assert!(vip.starts_with("fd61::"), "{vip}");
    for (i, host) in hosts.iter().enumerate() {
        let client = format!("c{i}");
        eventually_eq(10, [vip.clone()].into(), || {
            resolve_v6(host, &client, "web")
        });
        wait_for_tasks(host, &client, resolve_v6);
        for name in ["rr", "tasks.rr"] {
            eventually_eq(10, 3, || resolve_v6(host, &client, name).len());
        }
        let own = pid(host, &client);
        assert_eq!(dig_status(host, &own, "web A"), "NOERROR 0");
        // Both paths to the service: a program in the container's cgroup, whose `connect` is redirected to a task, and one
        // outside it, which reaches the service by route.
        for prefix in [
            format!("docker exec {client}"),
            format!("nsenter -t {own} -n"),
        ] {
            let seen = responders(host, &prefix, &vip, 40);
            assert!(seen.len() == 3 && !seen.contains("FAILED"), "{seen:?}");
        }
        assert!(
            can_ping_v6(host, &client, "web", 1352),
            "ping from {}",
            host.name
        );
        let task = task_on(host, "web");
        assert_eq!(
            responders(host, &format!("docker exec {task}"), &vip, 40).len(),
            3
        );
    }

    // A restarted daemon still knows all peers, and removed containers are gone everywhere.
    let own = pid(&hosts[2], "c2");
    hosts[2].kill_daemon().unwrap();
    assert!(can_ping_without_daemon(&hosts[2], &own, &vip));
    start_daemon(&hosts[2], &[]);
    wait_for_ipv6_connectivity(&hosts, "six", &["c0", "c1", "c2"]);
    hosts[0].ok("docker rm -f c0 && docker service scale -d web=1");
    eventually_eq(10, BTreeSet::new(), || resolve_v6(&hosts[2], "c2", "c0"));
    eventually_eq(20, 1, || resolve_v6(&hosts[2], "c2", "tasks.web").len());
    let seen = responders(&hosts[2], "docker exec c2", &vip, 40);
    assert!(seen.len() == 1 && !seen.contains("FAILED"), "{seen:?}");
    assert_errors(
        &hosts[0],
        &[
            row(
                "docker network create -d overlay --ipv4=false x",
                1,
                "IPv4 cannot be disabled in a Swarm scoped network that has no IPv6",
            ),
            row(
                "docker network create -d overlay --ipv6 --ipv4=false --subnet 10.61.0.0/24 x",
                1,
                "rpc error: code = InvalidArgument desc = ipam configuration: IPv4 is disabled, and 10.61.0.0/24 is a subnet of it",
            ),
            row(
                "docker network create -d macvlan --scope swarm --ipv6 --ipv4=false x",
                1,
                "IPv4 cannot be disabled in a Swarm scoped network",
            ),
        ],
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn overlay_with_several_subnets_of_each_family() {
    if skip_on_docker("Docker 20.10 has no IPv6 between the nodes of a swarm") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    hosts[0].ok(
        "docker network create -d overlay --attachable --ipv6 --subnet 10.61.0.0/24 --subnet 10.62.0.0/24 \
         --gateway 10.62.0.9 --subnet fd61::/64 --subnet fd62::/64 many",
    );
    // The CLI sends them in random order.
    let format = "{{range .IPAM.Config}}{{.Subnet}} {{.Gateway}},{{end}}";
    let shown = hosts[0].ok(&format!("docker network inspect -f '{format}' many"));
    let shown: BTreeSet<&str> = shown.trim().split_terminator(',').collect();
    let expected = [
        "10.61.0.0/24 10.61.0.1",
        "10.62.0.0/24 10.62.0.9",
        "fd61::/64 fd61::1",
        "fd62::/64 fd62::1",
    ];
    assert_eq!(shown, expected.into());
    let names = ["c0", "c1", "c2"];
    for (host, (name, chosen)) in
        hosts.iter().zip(
            names
                .iter()
                .zip(["", "--ip 10.62.0.7", "--ip 10.61.0.8 --ip6 fd62::8"]),
        )
    {
        run(host, name, &format!("--network many {chosen}"));
    }
    assert_eq!(address(&hosts[1], "c1", "many"), "10.62.0.7");
    wait_for_ipv6_connectivity(&hosts, "many", &names);
    let ipv4_addresses: Vec<_> = hosts
        .iter()
        .zip(&names)
        .map(|(host, name)| address(host, name, "many"))
        .collect();
    for (host, from) in hosts.iter().zip(&names) {
        for to in &ipv4_addresses {
            wait_until(5, &format!("{from} reaches {to}"), || {
                can_ping(host, from, to)
            });
        }
    }
    // The service is reached from each subnet.
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} --network many --name web --replicas 3 {HOSTNAME_SERVER}"
    ));
    wait_for_replicas(30, &hosts[0], "web", "3/3");
    let vips = virtual_ips(&hosts[0], "web");
    for (host, name) in hosts.iter().zip(&names) {
        wait_for_tasks(host, name, resolve_v6);
        let own = pid(host, name);
        for vip in &vips {
            let vip = vip.split('/').next().unwrap();
            for prefix in [
                format!("docker exec {name}"),
                format!("nsenter -t {own} -n"),
            ] {
                let seen = responders(host, &prefix, vip, 40);
                assert!(
                    seen.len() == 3 && !seen.contains("FAILED"),
                    "{vip} {seen:?}"
                );
            }
            assert!(can_ping(host, name, vip), "{vip} from {name}");
        }
    }
    // A restarted daemon keeps the network working.
    hosts[2].kill_daemon().unwrap();
    start_daemon(&hosts[2], &[]);
    wait_for_ipv6_connectivity(&hosts, "many", &names);
    assert!(can_ping(&hosts[2], "c2", &ipv4_addresses[0]));
    lab.assert_clean();
}
