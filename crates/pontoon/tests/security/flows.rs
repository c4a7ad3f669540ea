//! `pontoon flows` tells what became of connections, and `policy suggest` allows only real ones.

use crate::common::background::Background;
use crate::common::container::run;
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, wait_until};

/// YAML reads the name `no` as a boolean unless it is quoted.
const STACK: &str = r#"services:
  "no":
    image: busybox
    command: sleep 3600
    deploy: {placement: {constraints: [node.role == manager]}}
  db:
    image: busybox
    command: sh -c "nc -ll -p 81 -e echo hello & nc -ll -p 80 -e echo hello"
    deploy: {placement: {constraints: [node.role == worker]}}
"#;

#[lab::test(full)]
fn suggestion_leaves_out_probes_and_closed_ports_and_fits_the_stack_file() {
    if skip_on_docker("Docker has no flows") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let pontoon = binary().display().to_string();
    let in_dir = |line: &str| h1.ok(&format!("cd {} && {line}", h1.dir().display()));
    std::fs::write(h1.dir().join("new.yml"), STACK).unwrap();
    in_dir("docker stack deploy --detach --resolve-image never -c new.yml shop");
    wait_for_replicas(60, &h1, "shop_no", "1/1");
    wait_for_replicas(60, &h1, "shop_db", "1/1");
    let client = task_on(&h1, "shop_no");
    let call = format!("docker exec {client} nc -w1 db");
    // A refusal would stay in the flow's line.
    let server = task_on(&h2, "shop_db");
    wait_until(60, "the server listens", || {
        let sockets = h2.ok(&format!("docker exec {server} netstat -ltn"));
        sockets.contains(":80 ") && sockets.contains(":81 ")
    });
    let explain = format!("{pontoon} network explain {client}");
    for (command, port, verdict) in [
        (format!("{call} 80"), "80", "allowed"),
        (format!("{call} 82"), "82", "allowed, refused"),
        (format!("{explain} db 81"), "81/tcp", "allowed, probe"),
        (format!("{explain} tasks.db"), "icmp", "allowed, probe"),
    ] {
        wait_until(120, &format!("port {port} is shown as {verdict}"), || {
            h1.sh(&command);
            let flows = h1.ok(&format!(
                "{pontoon} flows --from no --to shop_db.1 --port {port}"
            ));
            println!("{flows}");
            flows.lines().any(|line| line.ends_with(verdict))
        });
    }

    // The nodes probe each other's endpoints, which a starting task looks like.
    let starting = "--health-cmd false --health-start-period 1h --constraint node.role==worker";
    h1.ok(&format!(
        "{CREATE_SERVICE} -p 8080:80 {starting} busybox sleep 3600"
    ));
    wait_until(60, "the nodes' own probes are marked", || {
        h1.sh(&format!("{pontoon} doctor"));
        let flows = h1.ok(&format!("{pontoon} flows --port 9"));
        println!("{flows}");
        flows.contains("probe")
    });

    let expected = [
        "service no on 80\"",
        "service db on 80\"",
        "# left out, because the port was closed: service no on 82",
    ];
    for (file, version, flags) in [
        ("new.yml", "", ""),
        ("shop.yml", "version: '3.8'", ""),
        ("old.yml", "version: '3.3'", "-c old.yml"),
    ] {
        std::fs::write(h1.dir().join(file), format!("{version}\n{STACK}")).unwrap();
        // A node that stalls is left out of the report.
        wait_until(60, "the suggestion covers both nodes", || {
            let policy = in_dir(&format!(
                "{pontoon} policy suggest --outgoing {flags} shop | tee policy.yml"
            ));
            println!("{policy}");
            expected.iter().all(|text| policy.contains(text))
        });
        in_dir(&format!("docker stack config -c {file} -c policy.yml"));
    }
    let partial = h2.ok(&format!("{pontoon} policy suggest shop"));
    assert!(
        partial.contains("# The view is partial. This node is a worker"),
        "{partial}"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn flow_log_is_rotated_and_outlasts_the_daemon() {
    if skip_on_docker("Docker has no flows") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let flows = format!("{} flows", binary().display());
    host.ok("docker network create net");
    run(&host, "app", "--network net");
    run(&host, "db", "--network net");
    let path = host.dir().join("flows.json").display().to_string();
    let follow = Background::start(
        &host,
        &format!("{flows} -f --to db -o {path} --max-size 1k --max-file 2"),
    );
    let wait_for_rotated_line = |port: u16| {
        wait_until(60, "the flow is in the rotated file", || {
            host.sh(&format!("docker exec app nc -w1 db {port}"));
            let text = std::fs::read_to_string(format!("{path}.1")).unwrap_or_default();
            text.lines().any(|line| {
                let flow: serde_json::Value = serde_json::from_str(line).unwrap();
                flow["Port"] == port && flow["Refused"] != 0 && flow["Answered"] == 0
            })
        });
    };
    wait_for_rotated_line(81);
    host.kill_daemon().unwrap();
    wait_until(60, "the daemon is missed", || {
        follow.output().contains("trying again")
    });
    host.start_daemon().unwrap();
    wait_for_rotated_line(82);
    drop(follow);
    host.ok(&format!("test ! -e {path}.2"));

    let is_listed = |since: &str| {
        host.ok(&format!("{flows} --since {since}"))
            .contains("82/tcp")
    };
    wait_until(60, "the flow is too old", || !is_listed("1s"));
    assert!(is_listed("1h30m") && is_listed("2020-01-01T00:00:00Z"));
    lab.assert_clean();
}
