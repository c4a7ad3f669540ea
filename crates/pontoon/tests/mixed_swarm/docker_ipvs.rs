//! Docker's load balancer, which is IPVS, and ours in one swarm.
//!
//! Skipped on kernels without IPVS; `make test-all PARTS=vm` runs these tests on one that has it.

use std::collections::BTreeSet;

use crate::common::container::{address, resolve, run};
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, send_requests, set_of};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{Engine, container_of, swarm};
use crate::common::swarm::{CREATE_SERVICE, replicas};
use crate::common::{Shell as _, TestLab, kernel_has_ipvs, wait_until};
use lab::Host;

/// Seconds to wait for anything: enough for an emulated machine.
const TIMEOUT: u64 = 120;

#[lab::test(full)]
fn services_are_balanced_with_a_docker_worker() {
    if kernel_has_ipvs() {
        assert_services_are_balanced([Pontoon, Docker]);
    }
}

#[lab::test(full)]
fn services_are_balanced_with_a_docker_manager() {
    if kernel_has_ipvs() {
        assert_services_are_balanced([Docker, Pontoon]);
    }
}

/// Service `both` has a task on each node, service `ours` only on the Pontoon node.
fn assert_services_are_balanced(engines: [Engine; 2]) {
    let (lab, nodes) = swarm(engines);
    let which = |engine| engines.iter().position(|k| *k == engine).unwrap();
    let (ours, dockers) = (&nodes[which(Pontoon)], &nodes[which(Docker)]);
    let manager = &nodes[0];
    manager.ok("docker network create -d overlay --attachable app");
    manager.ok(&format!(
        "{CREATE_SERVICE} --name both --mode global --network app -p 8080:80 {CLIENT_ADDRESS_SERVER}"
    ));
    manager.ok(&format!(
        "{CREATE_SERVICE} --name ours --network app -p 8081:80 --constraint node.hostname=={} {CLIENT_ADDRESS_SERVER}",
        ours.name
    ));
    for (service, all) in [("both", "2/2"), ("ours", "1/1")] {
        wait_until(TIMEOUT, "all tasks run", || {
            replicas(manager, service) == all
        });
    }
    let tasks = |service: &str, hosts: &[&Host]| -> BTreeSet<String> {
        let of_host = |host: &&Host| container_of(host, service)[..12].to_owned();
        hosts.iter().map(of_host).collect()
    };
    let (both, own) = (tasks("both", &[ours, dockers]), tasks("ours", &[ours]));
    assert_virtual_ips_work(&nodes, ours, &both, &own);
    assert_published_ports_work(&lab, ours, dockers, &both, &own);
    lab.assert_clean();
}

/// Connects to the services' virtual IPs from a container on each node.
fn assert_virtual_ips_work(
    nodes: &[Host],
    ours: &Host,
    both: &BTreeSet<String>,
    own: &BTreeSet<String>,
) {
    for node in nodes {
        run(node, "client", "--network app");
        let from = address(node, "client", "app");
        for (service, tasks) in [("both", both), ("ours", own)] {
            let mut vip = BTreeSet::new();
            wait_until(TIMEOUT, "the service's name resolves", || {
                vip = resolve(node, "client", service);
                vip.len() == 1
            });
            let vip = vip.pop_first().unwrap();
            assert_ne!(
                resolve(node, "client", &format!("tasks.{service}")),
                set_of(&vip)
            );
            let request = |count| send_requests(node, "docker exec client", &vip, 80, count);
            wait_until(TIMEOUT, "every task has answered", || {
                request(8).servers == *tasks
            });
            let answers = request(8);
            assert_eq!(answers.failed, 0, "{service} from {}", node.name);
            // Docker's load balancer replaces the client's address.
            if node.name == ours.name {
                assert_eq!(answers.clients, set_of(&from));
            }
        }
    }
}

/// Sends requests to the published ports on each node.
fn assert_published_ports_work(
    lab: &TestLab,
    ours: &Host,
    dockers: &Host,
    both: &BTreeSet<String>,
    own: &BTreeSet<String>,
) {
    let outside = lab.outside();
    for node in [ours, dockers] {
        let at = node.addr.to_string();
        for (port, tasks) in [(8080, both), (8081, own)] {
            let request = |count| send_requests(&outside, "", &at, port, count);
            wait_until(TIMEOUT, "every task has answered", || {
                request(8).servers == *tasks
            });
            // Our node picks tasks at random, and one request has to reach Docker's.
            let answers = request(20);
            assert_eq!(answers.failed, 0, "port {port} of {}", node.name);
            let seen = &answers.clients;
            match node.name == ours.name && port == 8081 {
                true => assert_eq!(*seen, set_of(outside.addr)),
                false => assert!(seen.iter().any(|c| c.starts_with("10.0.0.")), "{seen:?}"),
            }
        }
    }
}
