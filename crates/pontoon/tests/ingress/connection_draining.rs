//! Requests and open connections to published ports survive scaling, updates and lost nodes.

use crate::common::background::Background;
use crate::common::http_service::{Answers, request_command, send_requests, set_of};
use crate::common::swarm::{CREATE_SERVICE, replicas, update_state, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};
use crate::published_ports::lab_with_service;
use lab::Host;

#[lab::test(full, timed, slow_links)]
fn no_request_fails_during_scaling_and_updates() {
    if skip_on_docker("Docker does not drain connections") {
        return;
    }
    let lab = lab_with_service(2);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    let manager = &hosts[0];
    let asking: Vec<Background> = hosts
        .iter()
        .map(|host| {
            let get = request_command(&host.addr.to_string(), 8080);
            let ask = format!("while sleep 0.05; do {get} || echo FAILED; done");
            Background::start(&outside, &format!("sh -c '{ask}'"))
        })
        .collect();
    let answered = |at_least: usize| {
        for asking in &asking {
            let before = asking.output().lines().count();
            wait_until(10, "more requests are answered", || {
                asking.output().lines().count() >= before + at_least
            });
        }
    };
    let scale = |to: usize| {
        manager.ok(&format!("docker service scale -d web={to}"));
        eventually_eq(30, format!("{to}/{to}"), || replicas(manager, "web"));
        answered(20);
    };
    answered(20);
    [10, 1, 4].into_iter().for_each(scale);
    manager.ok(
        "docker service update -d --force --update-parallelism 2 --update-order start-first web",
    );
    eventually_eq(40, "completed".to_string(), || update_state(manager, "web"));
    answered(20);
    for asking in &asking {
        let output = asking.output();
        let answers = Answers::read(&output);
        assert_eq!(answers.failed, 0, "{output}");
        assert_eq!(answers.clients, set_of(outside.addr));
    }
    drop(asking);
    lab.assert_clean();
}

#[lab::test(full)]
fn open_connections_continue_while_their_task_drains() {
    if skip_on_docker("Docker does not drain connections") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    // The server ignores SIGTERM because it is process 1.
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} --stop-grace-period 20s --name echo -p 8080:80 --replicas 2 \
         --health-cmd 'nc 127.0.0.1 80 </dev/null' --health-start-period 30s --health-start-interval 200ms \
         busybox nc -ll -p 80 -e cat"
    ));
    wait_for_replicas(20, &hosts[0], "echo", "2/2");
    let own = hosts[0].addr;
    let echo = |wait: u32| format!("(echo a; sleep {wait}; echo b) | busybox nc -w 5 {own} 8080");
    wait_until(10, "the published port answers", || {
        outside.sh(&echo(0)).stdout == "a\nb\n"
    });
    let line = format!("sh -c '{}'", echo(6));
    let connections: Vec<Background> = (0..8).map(|_| Background::start(&outside, &line)).collect();
    for connection in &connections {
        wait_until(10, "the server has echoed the first line", || {
            connection.output() == "a\n"
        });
    }
    hosts[0].ok("docker service scale -d echo=1");
    wait_until(5, "one task is stopping", || {
        let listed = "docker service ps -f desired-state=running -q echo";
        hosts[0].ok(listed).lines().count() == 1
    });
    for connection in &connections {
        eventually_eq(15, "a\nb\n".to_owned(), || connection.output());
    }
    assert_eq!(outside.sh(&echo(0)).stdout, "a\nb\n");
    drop(connections);
    lab.assert_clean();
}

/// Runs `line` on the manager and returns after how many milliseconds a container on the host gets a signal.
fn milliseconds_until_signal(manager: &Host, host: &Host, line: &str) -> i64 {
    let now = || manager.ok("date +%s%N").parse::<i64>().unwrap();
    let start = now();
    manager.ok(line);
    let since = format!("{}.{:09}", start / 1_000_000_000, start % 1_000_000_000);
    let mut events = String::new();
    wait_until(10, "the container gets a signal", || {
        let until = now() as f64 / 1e9;
        events = host.ok(&format!(
            "docker events --since {since} --until {until} -f event=kill --format '{{{{.TimeNano}}}}'"
        ));
        !events.is_empty()
    });
    let first = events.lines().next().unwrap();
    (first.parse::<i64>().unwrap() - start) / 1_000_000
}

#[lab::test(full, timed)]
fn task_gets_the_stop_signal_once_no_node_sends_it_connections() {
    if skip_on_docker("Docker does not drain connections") {
        return;
    }
    let mut lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    let create = |service: &str, node: &str, more: &str| {
        hosts[0].ok(&format!(
            "{CREATE_SERVICE} --name {service} --constraint node.hostname=={node} {more} busybox sh -c 'nc -ll -p 80 -e cat'"
        ));
        wait_for_replicas(20, &hosts[0], service, "1/1");
    };
    create("web", "h2", "-p 8080:80");
    create("busy", "h2", "-p 8081:80");
    create("last", "h2", "-p 8082:80");
    create("sending", "h2", "-p 8083:80");
    let client = format!(
        "sh -c '(echo a; sleep 60) | busybox nc {} 8081'",
        hosts[2].addr
    );
    for port in 8080..=8083 {
        wait_until(10, "every node's published port reaches the task", || {
            let answers = |host: &Host| {
                let ask = format!("echo a | busybox nc -w 1 {} {port}", host.addr);
                hosts[0].sh(&ask).stdout == "a\n"
            };
            hosts.iter().all(answers)
        });
    }
    let connection = Background::start(&hosts[0], &client);
    wait_until(5, "a connection is open", || connection.output() == "a\n");
    let delay = |service: &str| {
        milliseconds_until_signal(
            &hosts[0],
            &hosts[1],
            &format!("docker service rm {service}"),
        )
    };
    let (quiet, busy) = (delay("web"), delay("busy"));
    // This client reads nothing, so the task has data that is not acknowledged.
    let client = format!("bash -c 'yes >/dev/tcp/{}/8083'", hosts[2].addr);
    let stalled = Background::start(&hosts[0], &client);
    wait_until(10, "the task's send queue is not empty", || {
        let queued =
            "docker exec $(docker ps -qf name=sending) netstat -tn | awk '/^tcp/ && $3 > 0'";
        !hosts[1].ok(queued).is_empty()
    });
    let sending = delay("sending");
    assert!(sending >= 2000, "{sending} ms");
    drop(stalled);
    // A lost node does not confirm: the task waits for it up to a limit.
    lab.network().partition(&["h3"]).unwrap();
    let lost = delay("last");
    println!(
        "signalled after {quiet} ms, with an open connection {busy} ms, with a lost node {lost} ms"
    );
    assert!(quiet < 1000, "{quiet} ms");
    assert!((500..1500).contains(&busy), "{busy} ms");
    assert!((2000..3500).contains(&lost), "{lost} ms");
    drop(connection);
    lab.without(&hosts[2]).assert_clean();
}

/// A server for persistent connections. It answers each line with `more`; after SIGTERM it answers `last` and closes the connection.
const PERSISTENT_SERVER: &str = "busybox sh -c \"printf '#!/bin/sh\\nwhile read q; do test -e /stop && echo last && exit; echo more; done\\n' >/serve; \
    chmod +x /serve; nc -ll -p 80 -e /serve & trap 'touch /stop; sleep 3; exit' TERM; wait\"";

#[lab::test(full, slow_links)]
fn persistent_connections_lose_no_request_during_an_update() {
    if skip_on_docker("Docker does not drain connections") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    let manager = &hosts[0];
    let create = CREATE_SERVICE.replace("--stop-grace-period 0s", "--stop-grace-period 20s");
    let healthy = "--health-cmd \"echo | nc 127.0.0.1 80 | grep -q .\" \
        --health-start-period 30s --health-start-interval 200ms --health-interval 5s";
    manager.ok(&format!(
        "{create} {healthy} --name keeps -p 8080:80 --replicas 3 {PERSISTENT_SERVER}"
    ));
    wait_for_replicas(30, manager, "keeps", "3/3");
    let client = |at: &Host| {
        let script = format!(
            "while exec 3<>/dev/tcp/{}/8080; do while echo q >&3; do read -r -t 5 a <&3 || {{ echo FAILED; break; }}; \
             echo $a; test $a = last && break; sleep 0.1; done; done; echo FAILED",
            at.addr
        );
        Background::start(&outside, &format!("bash -c '{script}'"))
    };
    for host in &hosts {
        wait_until(10, "the published port answers", || {
            let ask = format!("echo q | busybox nc -w 1 {} 8080", host.addr);
            outside.sh(&ask).stdout == "more\n"
        });
    }
    let connections: Vec<Background> = hosts.iter().chain(&hosts).map(client).collect();
    let count = |answer: &str| {
        let count = |c: &Background| c.output().lines().filter(|l| *l == answer).count();
        connections.iter().map(count).collect::<Vec<_>>()
    };
    wait_until(10, "all connections are in use", || {
        count("more").iter().all(|n| *n > 5)
    });
    manager.ok(
        "docker service update -d --force --update-parallelism 1 --update-order start-first keeps",
    );
    eventually_eq(60, "completed".to_string(), || {
        update_state(manager, "keeps")
    });
    // The update is complete before the last former task gets its signal.
    wait_until(10, "every connection has moved to another task", || {
        count("last").iter().all(|n| *n > 0)
    });
    let before = count("more");
    wait_until(10, "all connections are still in use", || {
        count("more")
            .iter()
            .zip(&before)
            .all(|(now, n)| *now > n + 5)
    });
    let failed: Vec<String> = connections.iter().map(|c| c.output()).collect();
    assert_eq!(count("FAILED").iter().sum::<usize>(), 0, "{failed:?}");
    drop(connections);
    lab.assert_clean();
}

#[lab::test(full)]
fn requests_avoid_tasks_of_a_lost_node() {
    if skip_on_docker("Docker does not drain connections") {
        return;
    }
    let mut lab = lab_with_service(3);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    lab.network().partition(&["h2"]).unwrap();
    for host in [&hosts[0], &hosts[2]] {
        let own = host.addr.to_string();
        wait_until(40, "the lost node's task gets no more requests", || {
            // Fewer requests might all miss that task by chance.
            (0..40).all(|_| send_requests(&outside, "", &own, 8080, 1).failed == 0)
        });
        assert_eq!(send_requests(&outside, "", &own, 8080, 30).failed, 0);
    }
    lab.without(&hosts[1]).assert_clean();
}
