//! The labels `pontoon.balance.sticky` and `pontoon.balance.prefer` on services with published ports.

use std::collections::BTreeSet;

use crate::common::http_service::{CLIENT_ADDRESS_SERVER, HEALTH_CHECK, send_requests};
use crate::common::swarm::{CREATE_SERVICE, replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};
use lab::Host;

#[lab::test(full)]
fn sticky_clients_keep_their_task_and_local_tasks_are_preferred() {
    if skip_on_docker("Docker has no labels for load balancing") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    let manager = &hosts[0];
    let create = |name: &str, label: &str, more: &str| {
        manager.ok(&format!(
            "{CREATE_SERVICE} {HEALTH_CHECK} --name {name} --label pontoon.balance.{label} {more} {CLIENT_ADDRESS_SERVER}"
        ));
    };
    create("sticky", "sticky=true", "-p 8080:80 --replicas 6");
    create("near", "prefer=node", "-p 8081:80 --mode global");
    create(
        "far",
        "prefer=node",
        "-p 8082:80 --constraint node.hostname==h2",
    );
    let running = |service: &str, tasks: usize| {
        eventually_eq(40, format!("{tasks}/{tasks}"), || {
            replicas(manager, service)
        });
    };
    running("sticky", 6);
    running("near", 3);
    running("far", 1);
    // Short ids of the tasks on a host, which is what the servers answer.
    let tasks_on = |host: &Host, service: &str| -> BTreeSet<String> {
        let list = format!("docker ps -q --filter label=com.docker.swarm.service.name={service}");
        host.ok(&list).lines().map(str::to_owned).collect()
    };
    let servers = |client: &Host, at: &Host, port: u16, requests: usize| {
        let mut answers = send_requests(client, "", &at.addr.to_string(), port, requests);
        if answers.failed > 0 {
            answers.servers.insert("nobody".to_owned());
        }
        answers.servers
    };
    for host in &hosts {
        wait_until(
            10,
            "each node prefers its own task, and uses one elsewhere if it has none",
            || {
                servers(&outside, host, 8081, 5) == tasks_on(host, "near")
                    && servers(&outside, host, 8082, 2) == tasks_on(&hosts[1], "far")
            },
        );
    }

    // Each client connects to all nodes. For each client, the tasks that answered.
    let clients = [&outside, &hosts[0], &hosts[1], &hosts[2]];
    let tasks_by_client = || -> Vec<BTreeSet<String>> {
        let of = |client: &Host| {
            let through = hosts.iter().map(|at| servers(client, at, 8080, 6));
            through.flatten().collect()
        };
        clients.into_iter().map(of).collect()
    };
    let one_each = || {
        let one = |servers: &BTreeSet<String>| servers.len() == 1 && !servers.contains("nobody");
        tasks_by_client().iter().all(one)
    };
    wait_until(20, "every client always gets the same task", one_each);
    let before = tasks_by_client();
    manager.ok("docker service scale -d sticky=5");
    running("sticky", 5);
    let all = || -> BTreeSet<String> { hosts.iter().flat_map(|h| tasks_on(h, "sticky")).collect() };
    wait_until(
        20,
        "every client always gets the same of the remaining tasks",
        || all().len() == 5 && one_each(),
    );
    let left = all();
    for (before, after) in before.iter().zip(tasks_by_client()) {
        let stays = before.is_subset(&left);
        assert!(!stays || *before == after, "{before:?} became {after:?}");
        assert!(after.is_subset(&left), "{after:?}");
    }
    lab.assert_clean();
}
