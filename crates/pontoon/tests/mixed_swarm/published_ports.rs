//! Published ports of services with tasks on Pontoon and Docker nodes.

use std::collections::BTreeSet;

use crate::common::container::address;
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, send_requests, set_of};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{TIMEOUT, container_of, swarm, wait_for_service};
use crate::common::proxy_header;
use crate::common::swarm::CREATE_SERVICE;
use crate::common::{Shell as _, TestLab, eventually_eq, wait_until};
use lab::Host;

#[lab::test(full)]
fn published_port_and_proxy_headers_reach_tasks_on_a_docker_worker() {
    let (lab, [ours, dockers]) = swarm([Pontoon, Docker]);
    assert_published_port_reaches_all_tasks(&lab, &ours, &ours, &dockers);
    ours.ok("docker service rm web");
    for host in [&ours, &dockers] {
        eventually_eq(TIMEOUT, String::new(), || host.ok("docker ps -aq"));
    }
    assert_tasks_get_proxy_headers(&lab, &ours);
    lab.assert_clean();
}

#[lab::test(full)]
fn published_port_reaches_all_tasks_with_a_docker_manager() {
    let (lab, [dockers, ours]) = swarm([Docker, Pontoon]);
    assert_published_port_reaches_all_tasks(&lab, &dockers, &ours, &dockers);
    lab.assert_clean();
}

/// Connects through the Pontoon node only: Docker's routing mesh needs IPVS, which this kernel does not have.
fn assert_published_port_reaches_all_tasks(
    lab: &TestLab,
    manager: &Host,
    ours: &Host,
    dockers: &Host,
) {
    manager.ok(&format!(
        "{CREATE_SERVICE} --name web -p 8080:80 --mode global {CLIENT_ADDRESS_SERVER}"
    ));
    wait_for_service(manager, "web", "2/2");
    let (outside, own) = (lab.outside(), ours.addr.to_string());
    let through = |at: &str| send_requests(&outside, "", at, 8080, 20);
    wait_until(
        TIMEOUT,
        "the Pontoon node's port reaches both tasks",
        || through(&own).servers.len() == 2,
    );
    let answers = through(&own);
    assert_eq!((answers.failed, answers.servers.len()), (0, 2));
    // The task on Pontoon sees the client's address, the task on Docker the node's.
    let (client, node): (Vec<_>, Vec<_>) = answers
        .clients
        .into_iter()
        .partition(|c| *c == outside.addr.to_string());
    assert_eq!((client.len(), node.len()), (1, 1));
    assert!(node[0].starts_with("10.0.0."), "{node:?}");

    // Connect to the Pontoon node's task like Docker's load balancer: from its namespace, to the published port.
    let task = container_of(ours, "web");
    let at = address(ours, &task, "ingress");
    let balancer = dockers.ok(&format!(
        "find {} -name ingress_sbox",
        dockers.dir().display()
    ));
    let enter = format!("nsenter --net={balancer}");
    wait_until(TIMEOUT, "the Docker node has heard of the task", || {
        send_requests(dockers, &enter, &at, 8080, 1).failed == 0
    });
    let answers = send_requests(dockers, &enter, &at, 8080, 3);
    assert_eq!((answers.failed, answers.servers), (0, set_of(&task[..12])));
    assert!(answers.clients.iter().all(|c| c.starts_with("10.0.0.")));
    assert_eq!(
        send_requests(dockers, &enter, &at, 81, 1).failed,
        1,
        "no other port"
    );
}

/// The header version travels in the port's name, which Docker nodes pass on unchanged.
fn assert_tasks_get_proxy_headers(lab: &TestLab, manager: &Host) {
    let options = "--mode global --label pontoon.publish.8080.proxy=v2 --env WANT=v2";
    proxy_header::create_service(manager, options);
    wait_for_service(manager, "web", "2/2");
    let (outside, own) = (lab.outside(), manager.addr.to_string());
    let mut servers = BTreeSet::new();
    wait_until(
        TIMEOUT,
        "the Pontoon node's port reaches both tasks",
        || {
            let answer = proxy_header::send_request(&outside, "", &own, 8080);
            servers.extend(answer.map(|answer| answer.server));
            servers.len() == 2
        },
    );
    for _ in 0..20 {
        let answer = proxy_header::send_request(&outside, "", &own, 8080).unwrap();
        let expected = (outside.addr.to_string(), format!("{own}:8080"));
        assert_eq!((answer.version.as_str(), answer.client()), ("v2", expected));
    }
}
