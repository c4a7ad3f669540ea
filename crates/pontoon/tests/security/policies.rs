//! Policies fail closed, follow their labels, and are reported. `policy_model` has the verdicts themselves.

use lab::Host;
use serde_json::Value;

use crate::common::background::Background;
use crate::common::container::{address, pid, resolve, run};
use crate::common::mixed_swarm::{self, Engine};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, answer_limit, binary, connect, skip_on_docker, swarm_init, swarm_join,
    wait_until,
};

const NO_POLICIES: &str = "Docker has no policies";
/// Says hello on ports 80 and 81.
const SERVER: &str = "busybox sh -c 'nc -ll -p 81 -e echo hello & nc -ll -p 80 -e echo hello'";

/// Whether a server answers a connection from the namespace of this process. Needs no daemon.
fn reaches(host: &Host, pid: &str, to: &str) -> bool {
    host.sh(&format!(
        "nsenter -t {pid} -n busybox nc -w1 {to} </dev/null"
    ))
    .stdout
        == "hello\n"
}

fn pontoon(host: &Host, arguments: &str) -> String {
    host.sh(&format!("{} {arguments} 2>&1", binary().display()))
        .stdout
}

/// Waits for a flow whose `from to port verdict reason` begins like this.
fn wait_for_flow(host: &Host, start: &str) {
    wait_until(60, start, || {
        let flows = pontoon(host, "flows --format json");
        println!("{flows}");
        flows
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .any(|flow| {
                let name = |side: &str| {
                    ["Service", "Container", "Address"]
                        .map(|key| &flow[side][key])
                        .into_iter()
                        .find(|name| *name != "")
                        .unwrap_or(&Value::Null)
                };
                let line = format!(
                    "{} {} {} {} {}",
                    name("From"),
                    name("To"),
                    flow["Port"],
                    flow["Verdict"],
                    flow["Reason"]
                );
                line.replace('"', "").starts_with(start)
            })
    });
}

#[lab::test(quick)]
fn policies_hold_from_the_first_packet_and_without_daemon_and_firewall() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    host.ok("docker network create --subnet 10.77.0.0/24 net");
    let [app, other] = ["app", "other"].map(|name| {
        run(&host, name, "--network net");
        pid(&host, name)
    });
    let flood = Background::start(
        &host,
        &format!("nsenter -t {other} -n ping -i 0.005 10.77.0.9"),
    );
    host.ok(&format!("docker run -d --name db --network net --ip 10.77.0.9 -l 'pontoon.allow.from=container app on 80' {SERVER}"));
    wait_until(30, "app reaches db", || {
        reaches(&host, &app, "10.77.0.9 80")
    });
    wait_for_flow(&host, "other db 0 dropped no rule");
    assert!(!flood.output().contains("bytes from"));
    let follow = Background::start(
        &host,
        &format!("{} flows --follow --dropped", binary().display()),
    );
    wait_until(30, "--follow prints the drops of each second", || {
        follow.output().matches("dropped: no rule").count() > 2
    });
    drop((flood, follow));
    let explained = pontoon(&host, "network explain other db");
    assert!(
        explained.contains("echo request, as the policy says"),
        "{explained}"
    );
    let first = host.ok("docker run --rm --network net -l pontoon.allow.to=none busybox sh -c 'ping -c1 -W1 10.77.0.2 | grep received'");
    assert!(first.contains(" 0 packets received"), "{first}");

    let assert_verdicts = || {
        let greeting = format!(
            "nsenter -t {app} -n busybox nc -w {} 10.77.0.9 80",
            answer_limit(1)
        );
        assert_eq!(host.ok(&greeting), "hello");
        assert!(!reaches(&host, &app, "10.77.0.9 81"));
        assert!(!reaches(&host, &other, "10.77.0.9 80"));
    };
    host.kill_daemon().unwrap();
    host.ok("nft flush ruleset");
    assert_verdicts();
    host.start_daemon().unwrap();
    assert_verdicts();
    wait_for_flow(&host, "app db 81 dropped");
    lab.assert_clean();
}

#[lab::test(full)]
fn no_container_gets_the_rights_of_another() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable --subnet 10.77.0.0/24 net");
    h2.ok(&format!("docker run -d --name db --network net --ip 10.77.0.9 -l 'pontoon.allow.from=label role=app' {SERVER}"));
    run(&h1, "app", "--network net --ip 10.77.0.20 -l role=app");
    h1.ok(
        "docker create --name template -l role=app busybox true && docker commit template labelled",
    );
    h1.ok("docker run -d --name other --network net labelled sleep 3600");
    let (app, other, db) = (pid(&h1, "app"), pid(&h1, "other"), "10.77.0.9 80");
    wait_until(30, "app reaches db", || reaches(&h1, &app, db));
    assert!(!reaches(&h1, &other, db), "by its image's label");

    h1.ok(&format!("nsenter -t {other} -n sh -c 'ip addr add 10.77.0.20/32 dev eth0 && ip route add 10.77.0.9 dev eth0 src 10.77.0.20'"));
    assert!(!reaches(&h1, &other, db), "with a borrowed address");
    wait_for_flow(&h1, "other 10.77.0.20 0 dropped it sent as");
    assert!(reaches(&h1, &app, db));

    // h2 does not learn that the address has a new owner.
    h2.kill_daemon().unwrap();
    h1.ok("docker rm -f app");
    wait_until(30, "the address is free", || {
        h1.sh("docker rm -f heir; docker run -d --name heir --network net --ip 10.77.0.20 busybox sleep 3600").status == 0
    });
    assert!(
        !reaches(&h1, &pid(&h1, "heir"), db),
        "with an inherited address"
    );
    h2.start_daemon().unwrap();
    wait_until(20, "h2 knows the heir", || {
        assert!(!reaches(&h1, &pid(&h1, "heir"), db));
        pontoon(&h2, "flows --dropped").contains("heir")
    });
    lab.without_audit("a container has borrowed the heir's address")
        .assert_clean();
}

#[lab::test(full)]
fn policies_of_services_change_without_new_tasks() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let lab = TestLab::with_flags(&[1, 1], &["--metrics-addr=127.0.0.1:9323"]);
    let ([h1, h2], outside) = (lab.hosts(), lab.outside());
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    h1.ok("docker network create -d overlay -o 'pontoon.allow.from=service proxy on 80' net");
    for (name, options) in [
        ("proxy", "node.role==manager"),
        ("blog", "node.role==manager"),
        ("shop", "node.role==worker -p 8080:80"),
    ] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --network net --constraint {options} {SERVER}"
        ));
    }
    ["proxy", "blog", "shop"]
        .iter()
        .for_each(|name| wait_for_replicas(60, &h1, name, "1/1"));
    let task = task_on(&h2, "shop");
    let calls = |from: &str, to: &str| {
        h1.sh(&format!("docker exec {} nc -w1 {to}", task_on(&h1, from)))
            .stdout
            == "hello\n"
    };
    let is_published = |node: &Host| connect(&outside, &format!("{} 8080", node.addr)) == "hello";
    wait_until(30, "the proxy and clients outside reach the shop", || {
        calls("proxy", "shop 80") && is_published(&h1) && is_published(&h2)
    });
    wait_until(30, "the blog listens, and the shop's node knows it", || {
        calls("proxy", "blog 80") && !resolve(&h2, &task, "tasks.blog").is_empty()
    });
    assert!(!calls("proxy", "shop 81") && !calls("blog", "shop 80"));
    wait_for_flow(
        &h1,
        "blog shop 80 dropped no rule in pontoon.allow.from of shop",
    );
    let explain = || {
        pontoon(
            &h1,
            &format!("network explain {} shop 80", task_on(&h1, "blog")),
        )
    };
    assert!(
        explain().contains("shop has no rule for service blog on 80"),
        "{}",
        explain()
    );

    let label = |label: &str| {
        h1.ok(&format!(
            "docker service update -d --label-add '{label}' shop"
        ))
    };
    // Rules name the task's port, also on the node that leads clients past the ingress sandbox.
    for (ports, is_open) in [("8000-8099", false), ("80", true)] {
        label(&format!("pontoon.allow.from=outside on {ports}"));
        wait_until(60, "the published port follows the rule", || {
            is_published(&h1) == is_open && is_published(&h2) == is_open
        });
    }
    label("pontoon.allow.from=service blog on 80");
    wait_until(30, "only the blog reaches the shop", || {
        calls("blog", "shop 80") && !is_published(&h1) && !is_published(&h2)
    });
    wait_until(30, "explain names the rule", || {
        explain().contains("shop allows it: \"service blog on 80\"")
    });
    label("pontoon.policy=audit");
    wait_until(30, "audit mode drops nothing", || {
        calls("blog", "shop 81") && is_published(&h1)
    });
    wait_for_flow(&h1, "blog shop 81 audited");
    assert_eq!(task_on(&h2, "shop"), task);

    h1.sh(&format!(
        "docker exec {} timeout 1 nslookup -type=a tasks.nobody.net",
        task_on(&h1, "blog")
    ));
    wait_for_flow(&h1, "blog tasks.nobody.net 0 failed");
    let metrics = h2.ok("curl -s --noproxy '*' http://127.0.0.1:9323/metrics");
    let dropped = r#"pontoon_flow_connections_total{from="blog",network="net",seen_by="server",to="shop",verdict="dropped"}"#;
    assert!(metrics.contains(dropped), "{metrics}");
    for (command, reason) in [
        (
            format!("{CREATE_SERVICE} -l pontoon.allow.from=blog busybox"),
            "want service NAME",
        ),
        (
            "docker service update -d --label-add 'pontoon.allow.from=any on 99999' shop".into(),
            "99999",
        ),
        (
            "docker create --network host -l pontoon.allow.from=none busybox true".into(),
            "host",
        ),
        (
            "docker network create -d overlay -o pontoon.allow.to=any other".into(),
            "on its containers",
        ),
    ] {
        let output = h1.sh(&command);
        assert!(
            output.status != 0 && output.stderr.contains(reason),
            "{command}: {}",
            output.stderr
        );
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn tasks_on_docker_nodes_are_known_by_their_service() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let (lab, [h1, h2]) = mixed_swarm::swarm([Engine::Pontoon, Engine::Docker]);
    h1.ok("docker network create -d overlay net");
    for (name, options) in [
        (
            "db",
            "node.role==manager -l 'pontoon.allow.from=service app on 80'",
        ),
        ("app", "node.role==worker"),
        ("web", "node.role==worker"),
    ] {
        h1.ok(&format!("{CREATE_SERVICE} --name {name} --endpoint-mode dnsrr --network net --constraint {options} {SERVER}"));
    }
    ["db", "app", "web"]
        .iter()
        .for_each(|name| wait_for_replicas(mixed_swarm::TIMEOUT, &h1, name, "1/1"));
    let db = format!("{} 80", address(&h1, &task_on(&h1, "db"), "net"));
    let [app, web] = ["app", "web"].map(|name| pid(&h2, &task_on(&h2, name)));
    wait_until(mixed_swarm::TIMEOUT, "app reaches db", || {
        reaches(&h2, &app, &db)
    });
    // A flow from an unknown address gets no name.
    wait_until(mixed_swarm::TIMEOUT, "h1 knows web", || {
        !resolve(&h1, &task_on(&h1, "db"), "web").is_empty()
    });
    assert!(!reaches(&h2, &web, &db));
    wait_for_flow(&h1, "web db 80 dropped");
    assert!(pontoon(&h1, "flows").contains("No flows from h2"));

    h1.ok(&format!("{CREATE_SERVICE} --name closed -l pontoon.allow.from=none --constraint node.role==worker {SERVER}"));
    wait_until(30, "the task avoids Docker's node", || {
        h1.ok("docker service ps --no-trunc closed")
            .contains("Docker enforces no policy")
    });
    assert_eq!(h2.ok("docker ps -aq -f name=closed"), "");
    lab.assert_clean();
}

#[lab::test(full)]
fn live_map_wants_its_token_and_a_loopback_name() {
    if skip_on_docker("Docker has no live map") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let ui = Background::start(&host, &format!("{} ui --port 8642", binary().display()));
    wait_until(30, "the address is printed", || ui.lines() > 1);
    let url = ui.output().lines().next().unwrap().to_owned();
    for (request, status) in [
        (format!("{url}traffic"), "200"),
        (format!("-H 'Host: localhost:9' {url}"), "200"),
        (format!("-H 'Host: site.example:8642' {url}traffic"), "403"),
        ("http://127.0.0.1:8642/traffic".into(), "403"),
        (
            format!("http://127.0.0.1:8642/{}/traffic", "0".repeat(32)),
            "403",
        ),
        (format!("--path-as-is {url}../containers/json"), "404"),
        (format!("-X POST {url}traffic"), "405"),
        (url.replace("127.0.0.1", &host.addr.to_string()), "000"),
    ] {
        let answer = host.sh(&format!(
            "curl -s --noproxy '*' -o /dev/null -w '%{{http_code}}' {request}"
        ));
        assert_eq!(answer.stdout, status, "{request}");
    }
    drop(ui);
    lab.assert_clean();
}
