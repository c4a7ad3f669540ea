//! A manager's usual socket reaches the tasks of all nodes.

use lab::Host;
use serde_json::json;

use crate::common::background::Background;
use crate::common::plugin::{FakeAnswer, Plugin, plugin_dir};
use crate::common::swarm::{CREATE_SERVICE, node_id, swarm_join_as, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, sshd, start_daemon, swarm_init,
    swarm_join_all, wait_for_listener, wait_until,
};

const ONLY_PONTOON: &str = "Docker's managers reach no container of another node";

#[track_caller]
fn refused(host: &Host, line: &str, text: &str) {
    let output = host.sh(line);
    assert!(
        output.status != 0 && output.stderr.contains(text),
        "{line}: {output:?}"
    );
}

fn sockets(host: &Host) -> usize {
    let files = std::fs::read_dir(format!("/proc/{}/fd", host.daemon_pid().unwrap())).unwrap();
    let targets = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
    targets
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count()
}

/// Starts an exec that prints a line and then waits for ever.
fn open_stream(manager: &Host, task: &str) -> Background {
    wait_until(60, "the node is connected", || {
        manager.sh(&format!("docker top {task}")).status == 0
    });
    let line = format!("docker exec {task} sh -c 'echo open; sleep 1d'");
    let stream = Background::start(manager, &line);
    wait_until(60, "the exec runs", || stream.output().contains("open"));
    stream
}

#[track_caller]
fn ends_with_a_failure(mut stream: Background) {
    wait_until(60, "the stream ends", || stream.status().is_some());
    assert_ne!(stream.status(), Some(0), "{}", stream.output());
}

#[lab::test(full)]
fn a_manager_reaches_a_task_on_another_node_and_its_streams_end_cleanly() {
    if skip_on_docker(ONLY_PONTOON) {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let pontoon = binary().display().to_string();
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --constraint node.hostname==h2 --restart-condition none \
         busybox sh -c 'echo started; exec nc -ll -p 7 -e wc -c'"
    ));
    wait_for_replicas(60, &h1, "web", "1/1");
    let task = h1.ok("docker service ps -q web");
    let container = task_on(&h2, "web");
    eventually_eq(60, "started".to_owned(), || {
        h2.ok(&format!("docker logs {container}"))
    });
    let full_name = h2.ok("docker ps --format '{{.Names}}'");
    for name in ["web.1", &container, &full_name] {
        assert_eq!(
            h1.ok(&format!("docker exec {name} hostname")),
            container[..12]
        );
        assert_eq!(h1.ok(&format!("docker logs {name}")), "started");
    }
    refused(&h1, &format!("docker exec {task} true"), &full_name);
    assert_eq!(h1.sh("docker exec web.1 sh -c 'exit 7'").status, 7);
    assert_eq!(
        h1.ok("head -c 9000000 /dev/zero | docker exec -i web.1 cat | wc -c"),
        "9000000"
    );
    assert!(
        h1.ok("script -qec 'docker exec -it web.1 tty' /dev/null")
            .contains("/dev/pts/")
    );
    h1.ok("docker cp /bin/bash web.1:/copy && docker cp web.1:/copy - | tar -xO | cmp - /bin/bash");
    assert!(h1.ok("docker top web.1").contains("nc -ll"));
    assert_eq!(
        h1.ok("docker stats --no-stream --format '{{.Name}}' web.1"),
        full_name
    );
    refused(&h1, "docker stop web.1", "No such container");
    refused(&h1, "docker exec web.2 true", "No such container");

    // Scripts read a task with `docker inspect`.
    let inspect = format!(
        "docker inspect -f '{{{{.NodeID}}}} {{{{.Status.State}}}}{{{{.Status.Err}}}}' {task}"
    );
    let fields = format!("{} running", node_id(&h2));
    assert_eq!(h1.ok(&inspect), fields);
    assert!(
        h1.ok(&format!("docker inspect -f '{{{{.ID}}}}' {task}"))
            .starts_with(&task)
    );

    // Its full name is also its container's.
    let inspect_by_name = inspect.replace(&task, &full_name);
    assert_eq!(h1.ok(&inspect_by_name), fields);
    assert_eq!(
        h1.ok(&format!(
            "docker inspect -f '{{{{.ID}}}} {{{{.State.Status}}}}' {full_name} | cut -c1-12,65-"
        )),
        format!("{} running", &container[..12])
    );

    assert_eq!(h1.ok("docker ps -aq"), "");
    h1.ok("docker create --name web.1 busybox true");
    assert_eq!(
        h1.ok("docker inspect -f '{{.State.Status}}' web.1"),
        "created"
    );
    let listed = || h1.ok(&format!("{pontoon} ps -a | awk '{{print $1, $2}}'"));
    eventually_eq(60, format!("NODE NAME\nh1 web.1\nh2 {full_name}"), listed);
    h1.ok("docker rm web.1");

    // The server answers only after the client has finished sending.
    let (_sshd, path) = sshd::start(&h1);
    for (host, flag) in [
        (&h1, String::new()),
        (&lab.outside(), format!("-H ssh://root@{}", h1.addr)),
    ] {
        let _forward = Background::start(
            host,
            &format!("env {path} {pontoon} forward {flag} web 7007:7"),
        );
        wait_for_listener(host, 7007);
        assert_eq!(
            host.ok("head -c 3000000 /dev/zero | busybox nc 127.0.0.1 7007"),
            "3000000"
        );
    }
    refused(
        &h1,
        &format!("{pontoon} forward shop 80"),
        "service shop not found",
    );

    // Clients that stop reading hold up nobody else, and those that are killed leave nothing.
    let before = [&h1, &h2].map(sockets);
    let lines = [
        "docker exec web.1 yes | sleep 1d",
        "yes | docker exec -i web.1 sleep 1d",
        "docker logs -f web.1",
    ];
    let clients = Vec::from_iter(
        lines
            .repeat(4)
            .into_iter()
            .map(|line| Background::start(&h1, line)),
    );
    eventually_eq(60, "8".into(), || {
        h1.sh("docker top web.1 | grep -cE 'yes|sleep'")
            .stdout
            .trim()
            .to_owned()
    });
    assert_eq!(h1.ok("docker cp web.1:/copy - | tar -t"), "copy");
    drop(clients);
    wait_until(60, "the manager closes its sockets", || {
        sockets(&h1) < before[0] + 4
    });
    h1.ok("docker exec web.1 killall sleep");
    h1.sh("docker exec web.1 killall yes");
    wait_until(60, "the node closes its sockets", || {
        sockets(&h2) < before[1] + 4
    });

    // A copy that fills a slow link leaves room for a listing.
    h1.ok("tc qdisc add dev eth0 root tbf rate 2mbit burst 16k latency 100ms");
    let copy = Background::start(&h1, "docker exec -i web.1 sh -c 'cat >/slow' </dev/zero");
    let copied = format!("docker exec {container} find /slow -size +500k");
    wait_until(60, "the link is full", || !h2.sh(&copied).stdout.is_empty());
    wait_until(60, "h2 is listed", || {
        h1.ok(&format!("{pontoon} ps")).contains("h2")
    });
    h1.ok("tc qdisc del dev eth0 root");
    drop(copy);

    // A NAT forgets the connections. The node is back at once, and the exec still runs there.
    let stream = open_stream(&h1, "web.1");
    for port in h2
        .ok("ss -Htn dport 2377 | awk '{print $4}' | cut -d: -f2")
        .lines()
    {
        h2.ok(&format!(
            "iptables -A INPUT -p tcp --dport {port} -j REJECT --reject-with tcp-reset"
        ));
    }
    h1.sh("docker top web.1");
    wait_until(60, "the client hears of it", || {
        stream.output().contains("output is missing")
    });
    ends_with_a_failure(stream);
    h2.ok("iptables -F INPUT");

    let stream = open_stream(&h1, "web.1");
    h2.kill_daemon().unwrap();
    ends_with_a_failure(stream);
    assert_eq!(h1.ok(&inspect), fields);
    // The container may still run, so clients must not hear that it is gone.
    refused(&h1, &inspect_by_name, "node h2");
    assert!(
        h1.sh(&format!("{pontoon} ps"))
            .stderr
            .contains("warning: node h2")
    );
    h2.start_daemon().unwrap();
    let stream = open_stream(&h1, "web.1");
    h1.kill_daemon().unwrap();
    ends_with_a_failure(stream);
    h1.start_daemon().unwrap();
    let stream = open_stream(&h1, "web.1");
    h1.ok("docker kill web.1");
    ends_with_a_failure(stream);
    assert_eq!(h1.ok("docker logs web.1"), "started");
    lab.assert_clean();
}

#[lab::test(full)]
fn only_current_managers_reach_a_node_and_the_node_decides() {
    if skip_on_docker(ONLY_PONTOON) {
        return;
    }
    let lab = TestLab::without_daemons(&[4]);
    let [h1, h2, h3, h4] = lab.hosts();
    let pontoon = binary().display().to_string();
    let temporary = tempfile::tempdir().unwrap();
    let dir = plugin_dir(&temporary);
    let plugin = Plugin::start(&h2, &dir, "judge");
    let answer = |method: &str, json| plugin.fake(method, FakeAnswer::Json(json));
    answer("Plugin.Activate", json!({"Implements": ["authz"]}));
    answer("AuthZPlugin.AuthZReq", json!({"Allow": true}));
    answer("AuthZPlugin.AuthZRes", json!({"Allow": true}));
    let dir = format!("--plugin-dir={}", dir.display());
    start_daemon(&h1, &[]);
    start_daemon(&h2, &[&dir, "--authorization-plugin", &plugin.name]);
    start_daemon(&h3, &["--manager-access=false"]);
    start_daemon(&h4, &[]);
    swarm_init(&h1);
    swarm_join_all(&[h2.clone(), h3.clone()], &h1);
    swarm_join_as("manager", &h4, &h1);
    h2.import_busybox().unwrap();
    h3.import_busybox().unwrap();
    h1.ok(&format!(
        "{CREATE_SERVICE} --name app --mode global --constraint node.role==worker busybox sleep 1d"
    ));
    wait_for_replicas(60, &h1, "app", "2/2");

    refused(
        &h1,
        "docker exec app.h3 true",
        "node h3 refuses requests of managers",
    );
    refused(&h3, "docker exec app.h2 true", "No such container");
    refused(&h3, &format!("{pontoon} ps"), "not a swarm manager");
    refused(
        &h3,
        &format!("{pontoon} forward app 80"),
        "not a swarm manager",
    );

    for route in [
        "containers/app/forward",
        "pontoon/question",
        "pontoon/fetch-image",
        "pontoon/send-image",
    ] {
        let answer = h3.ok(&format!(
            "curl -s -X POST --unix-socket {} d/{route}",
            h3.socket().display()
        ));
        assert!(answer.contains("only a manager"), "{route}: {answer}");
    }

    // A follower asks the node itself.
    let follower = node_id(&h4);
    let stream = open_stream(&h4, "app.h2");
    let (_, call) = plugin.calls().pop().unwrap();
    assert_eq!(call["User"], *follower);
    assert_eq!(call["RequestHeaders"]["Pontoon-Client"], "uid=0");
    h2.ok(&format!(
        "grep 'request from a manager.*{follower}.*uid=0.*/exec' {}",
        h2.log().display()
    ));
    answer(
        "AuthZPlugin.AuthZReq",
        json!({"Allow": false, "Msg": "not today"}),
    );
    refused(&h1, "docker logs app.h2", "not today");
    let policies = h1.json(&format!(
        "curl -s --unix-socket {} d/pontoon/policies",
        h1.socket().display()
    ));
    assert_eq!(
        policies["Silent"].as_array().unwrap().len(),
        2,
        "{policies}"
    );
    answer("AuthZPlugin.AuthZReq", json!({"Allow": true}));

    // With a third manager, the follower can be removed without hearing of it.
    h3.ok("docker create busybox true");
    h1.ok("docker node promote h3");
    eventually_eq(60, "Reachable".into(), || {
        h1.ok("docker node ls -f name=h3 --format '{{.ManagerStatus}}'")
    });
    wait_until(60, "a manager that refuses others lists itself", || {
        h3.sh(&format!("{pontoon} ps -a | grep ^h3")).status == 0
    });
    h4.ok(&format!(
        "iptables -A INPUT -s {},{} -j DROP",
        h1.addr, h3.addr
    ));
    h4.ok("docker exec app.h2 true");
    wait_until(60, "h4 is removed", || {
        h1.sh("docker node demote h4 && docker node rm -f h4")
            .status
            == 0
    });
    ends_with_a_failure(stream);
    refused(&h4, "docker exec app.h2 true", "node h2 does not answer");
    lab.without(&h4).assert_clean();
}
