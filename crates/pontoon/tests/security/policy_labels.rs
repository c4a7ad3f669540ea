//! A policy's labels mean what they say on every path, and mistakes in them are not passed over.

use lab::Host;
use serde_json::Value;

use crate::common::container::{address, run};
use crate::common::swarm::{CREATE_SERVICE, task_on, virtual_ips, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, connect, skip_on_docker, wait_until};

const NO_POLICIES: &str = "Docker has no policies";
const SERVER: &str = "busybox nc -ll -p 80 -e echo hello";
const IN_SHOP: &str = "-l com.docker.stack.namespace=shop";

/// Returns what a command of `pontoon` prints, with single spaces between the words.
fn pontoon(host: &Host, arguments: &str) -> String {
    host.ok(&format!(
        "{} {arguments} 2>&1 | tr -s ' '",
        binary().display()
    ))
}

fn calls(host: &Host, container: &str, to: &str) -> bool {
    host.sh(&format!("docker exec {container} nc -w1 {to} 80"))
        .stdout
        == "hello\n"
}

fn pings(host: &Host, container: &str, to: &str) -> bool {
    host.sh(&format!("docker exec {container} ping -c1 -W1 {to}"))
        .status
        == 0
}

/// Returns the warnings of the update.
fn set_label(manager: &Host, service: &str, label: &str) -> String {
    manager.ok(&format!(
        "docker service update -d --label-add '{label}' {service} 2>&1"
    ))
}

#[lab::test(full)]
fn labels_that_only_look_like_a_policy_are_refused() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    // This service is older than the label of its image.
    host.ok("docker tag busybox closed");
    host.ok(&format!(
        "{CREATE_SERVICE} --name old --replicas 0 closed sleep 3600"
    ));
    host.ok("docker commit $(docker create -l pontoon.allow.from=none busybox true) closed");
    for (command, reason) in [
        (
            "docker create -l Pontoon.allow.to=none busybox true",
            "mean pontoon.allow.to?",
        ),
        (
            "docker create -l pontoon.policy=enforce busybox true",
            "without rules",
        ),
        ("docker create closed true", "an image cannot set a policy"),
        (
            &format!("{CREATE_SERVICE} closed"),
            "an image cannot set a policy",
        ),
        (
            &format!("{CREATE_SERVICE} -l pontoon.policy=enforce busybox"),
            "without rules",
        ),
        (
            "docker service update -d --label-add pontoon.from=none old",
            "mean pontoon.allow.from?",
        ),
        (
            "docker network create -d overlay -o pontoon.alow.from=none x",
            "mean pontoon.allow.from?",
        ),
        (
            "docker network create --label pontoon.alow.from=none x",
            "--opt pontoon.allow.from",
        ),
        (
            "docker network create -o pontoon.policy=enforce x",
            "without rules",
        ),
    ] {
        let output = host.sh(command);
        assert!(
            output.status != 0 && output.stderr.contains(reason),
            "{command}: {}",
            output.stderr
        );
    }
    host.ok("docker create -l pontoon.allow.from=any -l pontoon.version=2 closed true");
    host.ok("docker network create -o pontoon.allow.from=none -o pontoon.policy=audit net");
    run(&host, "db", "--network net -l pontoon.policy=enforce");

    let said =
        host.ok("docker service update -d --no-resolve-image --image closed --replicas 1 old 2>&1");
    assert!(said.contains("an image cannot set a policy"), "{said}");
    wait_for_replicas(60, &host, "old", "1/1");
    let list = pontoon(&host, "policy ls");
    let expected = "db net enforce outside any\nold bridge open any any\nWARNING: old: the image's";
    assert!(list.contains(expected), "{list}");
    lab.assert_clean();
}

#[lab::test(full)]
fn networks_audit_mode_covers_all_interfaces_of_its_containers() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    let outside = lab.outside();
    host.ok("docker network create -d overlay --attachable -o pontoon.policy=audit net");
    let closed = "--network net -l pontoon.allow.from=none -l pontoon.allow.to=none";
    host.ok(&format!(
        "{CREATE_SERVICE} --name web -p 8080:80 {closed} {SERVER}"
    ));
    run(&host, "job", closed);
    let gets_out = || pings(&host, "job", &outside.addr.to_string());
    wait_until(60, "nothing is dropped", || {
        connect(&outside, &format!("{} 8080", host.addr)) == "hello" && gets_out()
    });
    host.ok("docker network create --internal strict && docker network connect strict job");
    assert!(!gets_out(), "one of its networks enforces its rules");
    host.ok("docker network disconnect strict job");
    wait_until(60, "the job is audited again", gets_out);
    lab.assert_clean();
}

#[lab::test(full)]
fn each_name_of_a_peer_means_that_peer_on_every_path() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay net");
    let services = [
        ("shop_app", format!("manager {IN_SHOP}")),
        ("shop_db", format!("worker {IN_SHOP} -l tier=data")),
        ("db", "manager".into()),
    ];
    for (name, options) in &services {
        h1.ok(&format!("{CREATE_SERVICE} --name {name} --network net --constraint node.role=={options} {SERVER}"));
    }
    for (name, _) in services {
        wait_for_replicas(60, &h1, name, "1/1");
    }
    let app = task_on(&h1, "shop_app");
    let task = address(&h2, &task_on(&h2, "shop_db"), "net");
    let virtual_ip = virtual_ips(&h1, "shop_db")[0].replace("/24", "");
    let reaches = |to: &str| calls(&h1, &app, to) && pings(&h1, &app, to);
    for peer in ["service db", "label tier=data", &virtual_ip, &task] {
        set_label(&h1, "shop_app", "pontoon.allow.to=service /db");
        wait_until(60, "only the service of no stack is reached", || {
            reaches("db") && !pings(&h1, &app, &virtual_ip)
        });
        set_label(&h1, "shop_app", &format!("pontoon.allow.to={peer}"));
        wait_until(60, peer, || {
            !calls(&h1, &app, "db") && reaches(&virtual_ip) && reaches(&task)
        });
        wait_until(60, "explain names the rule", || {
            pontoon(&h1, &format!("network explain {app} shop_db 80"))
                .contains("shop_app allows it")
        });
    }

    h1.ok(&format!(
        "{CREATE_SERVICE} --name proxy --replicas 0 --network net {SERVER}"
    ));
    run(&h2, "alone", "-l pontoon.allow.to=none");
    let rules = "service app, service proxy on 80; service /proxy, label tier=dta";
    let said = set_label(&h1, "shop_db", &format!("pontoon.allow.from={rules}"));
    assert!(said.contains("write \"service /proxy\""), "{said}");
    let expected = format!(
        "alone bridge enforce any none\n\
         db net open any any\n\
         proxy net open any any\n\
         shop_app net enforce any {task}\n\
         shop_db net enforce service app, service proxy on 80 (not found: service proxy) any\n \
         service /proxy, label tier=dta (not found: label tier=dta)\n\
         WARNING: shop_db: \"service proxy\" means shop_proxy"
    );
    wait_until(60, "the list covers the swarm", || {
        let list = pontoon(&h1, "policy ls");
        println!("{list}");
        list.contains(&expected)
    });
    let on_worker = h2.sh(&format!(
        "{} policy ls shop --format json",
        binary().display()
    ));
    assert!(on_worker.stderr.contains("knows only its own containers"));
    let json: Value = serde_json::from_str(&on_worker.stdout).unwrap();
    assert_eq!(
        json[0]["From"][0]["Unmatched"][0], "service proxy",
        "{json}"
    );
    lab.assert_clean();
}
