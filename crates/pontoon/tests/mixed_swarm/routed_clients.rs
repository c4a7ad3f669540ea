//! A container with its own rules reaches the tasks on Docker's nodes at their service's address.

use std::collections::BTreeSet;

use crate::common::container::{can_ping, pid, run};
use crate::common::dns_server::dig_short;
use crate::common::flows::{flows, inside, mounts, reach};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{TIMEOUT, create_service, swarm, wait_for_service};
use crate::common::{Shell as _, eventually_eq, wait_until};

#[lab::test(full)]
fn a_container_with_an_allow_list_reaches_the_tasks_of_both_engines() {
    let (lab, [ours, _]) = swarm([Pontoon, Docker]);
    ours.ok("docker network create -d overlay --attachable net");
    for (name, options, replicas) in [
        ("both", "--mode global", "2/2"),
        ("there", "--constraint node.role==worker", "1/1"),
    ] {
        let options = format!(
            "--network net --hostname {{{{.Node.Hostname}}}} {options} {}",
            mounts(&[])
        );
        create_service(&ours, name, &options, &flows("serve"));
        wait_for_service(&ours, name, replicas);
    }
    run(&ours, "client", "--network net --cap-add NET_ADMIN");
    let client = pid(&ours, "client");
    wait_until(TIMEOUT, "the client knows all tasks", || {
        let tasks = dig_short(&ours, &client, "tasks.both tasks.there");
        tasks.split_whitespace().count() == 3
    });
    let [both, there, task] =
        ["both", "there", "tasks.there"].map(|name| dig_short(&ours, &client, name));
    let servers = |kind: &str, address: &str| {
        let answers = reach(
            &ours,
            Some(&client),
            &vec![format!("{kind}={address}:80"); 30],
        );
        let names = answers
            .iter()
            .map(|answer| answer.split(' ').next().unwrap());
        Vec::from_iter(BTreeSet::from_iter(names)).join(" ")
    };
    eventually_eq(TIMEOUT, "h2".to_owned(), || servers("TCP", &there));
    let to_both_addresses = flows(&format!("to_service_and_task {there} {task}"));
    assert_eq!(ours.ok(&inside(&client, &to_both_addresses)), "");
    assert!(can_ping(&ours, "client", &there));

    ours.ok(&format!(
        "nsenter -t {client} -n nft 'table ip own {{ chain out {{ type filter hook output priority 0; ip daddr != {both} drop; }}; }}'"
    ));
    for kind in ["TCP", "UDP"] {
        eventually_eq(TIMEOUT, "h1 h2".to_owned(), || servers(kind, &both));
    }
    assert_eq!(servers("TCP", &there), "closed");
    ours.ok("docker rm -f client");
    lab.assert_clean();
}
