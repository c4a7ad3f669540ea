//! A container with its own rules is not balanced in its sockets. It gets the same service all the same.

use std::collections::BTreeSet;

use crate::common::container::{pid, run};
use crate::common::dns_server::dig_short;
use crate::common::flows::{flows, inside, mounts, reach};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, skip_on_docker, wait_until};

#[lab::test(full)]
fn a_routed_client_is_sticky_and_its_flows_do_not_collide() {
    if skip_on_docker("Docker has no labels for load balancing") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable app");
    for (name, options) in [
        ("one", "--constraint node.hostname==h2"),
        ("sticky", "--replicas 4 --label pontoon.balance.sticky=true"),
    ] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --network app {options} {} busybox {}",
            mounts(&[]),
            flows("serve")
        ));
    }
    wait_for_replicas(60, &h1, "one", "1/1");
    wait_for_replicas(60, &h1, "sticky", "4/4");
    let task = pid(&h2, &task_on(&h2, "one"));
    let is_tracked = || {
        let rules = h2.ok(&format!("nsenter -t {task} -n nft list ruleset"));
        rules.contains("ct original zone")
    };
    assert!(!is_tracked());
    run(&h1, "client", "--network app --cap-add NET_ADMIN");
    let client = pid(&h1, "client");
    wait_until(30, "the task has heard of the client", is_tracked);
    wait_until(30, "the client knows all tasks", || {
        dig_short(&h1, &client, "tasks.sticky")
            .split_whitespace()
            .count()
            == 4
    });

    let [service, own, sticky] =
        ["one", "tasks.one", "sticky"].map(|name| dig_short(&h1, &client, name));
    let mut targets = vec![format!("TCP={sticky}:80"); 10];
    targets.extend(vec![format!("UDP={sticky}:80"); 10]);
    let mut answers = BTreeSet::new();
    wait_until(60, "all connections are answered", || {
        answers.extend(reach(&h1, Some(&client), &targets));
        !answers.remove("closed")
    });
    assert_eq!(answers.len(), 1, "{answers:?}");
    wait_until(60, "the task answers", || {
        reach(&h1, Some(&client), &[format!("TCP={service}:80")]) != ["closed"]
    });
    let both = flows(&format!("to_service_and_task {service} {own}"));
    assert_eq!(h1.ok(&inside(&client, &both)), "");
    lab.assert_clean();
}
