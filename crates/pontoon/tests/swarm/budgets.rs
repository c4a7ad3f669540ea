//! One mistake costs one request: numbers, templates and readers that would take more than their share of a swarm.

use crate::common::swarm::{CREATE_SERVICE, node_states, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker};

#[lab::test(full)]
fn a_huge_service_is_refused_and_a_large_one_disturbs_no_other() {
    if skip_on_docker("Docker has no limit for replicas") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker swarm update --dispatcher-heartbeat 1s");
    h1.ok(r#"{ printf '{{if false}}'; seq -f '{{else if eq .Task.Slot "%.0f"}}found' 20000 -1 1; printf '{{end}}'; } |
             docker config create --template-driver golang table -"#);
    h1.ok(&format!(
        "{CREATE_SERVICE} --name bystander --config table busybox sleep infinity"
    ));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --constraint node.hostname==nowhere busybox sleep infinity"
    ));
    wait_for_replicas(20, &h1, "bystander", "1/1");
    let bystander = task_on(&h1, "bystander");

    let refused = h1.sh("docker service scale -d web=80000000");
    let expected = "too many replicas: 80000000, and the limit is 50000";
    assert!(refused.stderr.contains(expected), "{}", refused.stderr);
    for replicas in [10_000, 1] {
        h1.ok(&format!("docker service scale -d web={replicas}"));
        eventually_eq(60, replicas.to_string(), || {
            h1.ok("docker service ps -q web | wc -l")
        });
    }
    assert_eq!(node_states(&h1), "Ready");
    assert_eq!(
        h1.ok(&format!("docker exec {bystander} cat /table")),
        "found"
    );
}

#[lab::test(full)]
fn stalled_readers_of_logs_do_not_hold_up_heartbeats() {
    if skip_on_docker("it tests the windows of Pontoon's connections") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker swarm update --dispatcher-heartbeat 1s");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name loud busybox sh -c 'yes $(printf %03999d 0) | head -n 3000; sleep infinity'"
    ));
    wait_for_replicas(20, &h1, "loud", "1/1");
    eventually_eq(20, "3000".to_owned(), || {
        h1.ok("docker service logs --raw loud | wc -l")
    });
    let tasks = || h1.ok("docker service ps loud --format '{{.ID}} {{.DesiredState}}'");
    let before = tasks();

    // A heartbeat that waits for five seconds ends the node's session, and its logs with it.
    let lines = h1.ok(
        "for n in 1 2 3 4; do docker service logs --raw loud | { sleep 12; wc -l; } & done; wait",
    );
    assert_eq!(lines, ["3000"; 4].join("\n"));
    assert_eq!(tasks(), before);
    assert_eq!(node_states(&h1), "Ready");
}
