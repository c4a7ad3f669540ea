//! A node leads connections to its own tasks past the ingress sandbox.

use super::published_ports::lab_with_service;
use crate::common::container::{pid, run};
use crate::common::http_service::send_requests;
use crate::common::swarm::task_on;
use crate::common::{Shell as _, binary, skip_on_docker, start_daemon};
use lab::Host;

#[lab::test(full)]
fn a_task_on_the_node_gets_its_share_directly() {
    if skip_on_docker("the direct path to local tasks is Pontoon's") {
        return;
    }
    let lab = lab_with_service(3);
    let ([h1, _, _], outside) = (lab.hosts(), lab.outside());
    let assert_all_answer = |from: &Host, prefix: &str, requests| {
        let answers = send_requests(from, prefix, &h1.addr.to_string(), 8080, requests);
        assert_eq!((answers.failed, answers.servers.len()), (0, 3), "{prefix}");
    };
    assert_all_answer(&outside, "", 300);
    // The host translates them to the task's address, and all others to that of the sandbox.
    let task = task_on(&h1, "web");
    let enter = format!("nsenter -n -t {}", pid(&h1, &task));
    let route = h1.json(&format!("{enter} ip -j route get {}", outside.addr));
    let direct = format!(
        "conntrack -L -s {} --reply-src {}",
        outside.addr, route[0]["prefsrc"]
    );
    let direct = h1.ok(&direct).lines().count();
    assert!((65..135).contains(&direct), "{direct} of 300");
    // The task may count more than the host, whose entry is replaced when a source port is used again.
    let inside = format!("{enter} conntrack -L -s {}", outside.addr);
    let from_host = format!("{inside} -d {}", route[0]["prefsrc"]);
    assert_eq!(
        h1.ok(&inside).lines().count(),
        h1.ok(&from_host).lines().count(),
        "the sandbox adds none"
    );

    // The host's firewall sees the published port, whichever task a connection goes to.
    let reject = "-j REJECT --reject-with tcp-reset";
    h1.ok(&format!(
        "iptables -I DOCKER-USER -p tcp --dport 8080 {reject}"
    ));
    let closed = send_requests(&outside, "", &h1.addr.to_string(), 8080, 40);
    assert_eq!(closed.failed, 40);
    h1.ok(&format!(
        "iptables -R DOCKER-USER 1 -i eth0 -p tcp ! --dport 8080 {reject}"
    ));
    assert_all_answer(&outside, "", 40);
    h1.ok("iptables -F DOCKER-USER");

    // The task reaches itself, and so does a neighbour on docker_gwbridge.
    assert_all_answer(&h1, &format!("docker exec {task}"), 40);
    h1.ok("docker network create -d overlay --attachable app");
    run(&h1, "neighbour", "--network app");
    assert_all_answer(&h1, "docker exec neighbour", 40);

    // With another default route, the task leaves docker_gwbridge.
    for change in ["connect", "disconnect"] {
        h1.ok(&format!("docker network {change} bridge {task}"));
        assert_all_answer(&outside, "", 40);
    }

    // A restarted daemon finds the kernel as it was.
    h1.stop_daemon().unwrap();
    start_daemon(&h1, &[]);
    h1.ok(&format!("{} drift", binary().display()));
    lab.assert_clean();
}
