//! What the commands show of the paths between nodes while `pontoon swarm anywhere` is on.

use lab::{Host, Router};
use serde_json::Value;

use crate::common::anywhere::{join_as_printed, switch_on};
use crate::common::container::run;
use crate::common::swarm::{create_overlay, swarm_init, swarm_join};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker};

const TIMEOUT: u64 = 90;
const BLOCKED: &str = "UDP is blocked at this node";

fn pontoon(arguments: &str) -> String {
    format!("{} {arguments}", binary().display())
}

/// Waits until a command prints all these texts, and returns its output.
#[track_caller]
fn shows(host: &Host, line: &str, texts: &[&str]) -> String {
    let mut output = String::new();
    eventually_eq(TIMEOUT, Ok(()), || {
        output = host.sh(&format!("({line}) 2>&1 | tr -s ' '")).stdout;
        let missing = texts.iter().find(|text| !output.contains(**text));
        missing.map_or(Ok(()), |text| Err(format!("no {text:?} in {output}")))
    });
    println!("{}$ {line}\n{output}", host.name);
    output
}

#[lab::test(full)]
fn every_view_shows_the_path_and_why_it_is_not_direct() {
    if skip_on_docker("Docker has no tunnel") {
        return;
    }
    let mut lab = TestLab::with_flags(&[1, 2], &["--metrics-addr", "127.0.0.1:9323"]);
    lab.network()
        .put_behind(Router::PortKeeping, &["h2"])
        .unwrap();
    lab.network()
        .put_behind(Router::UdpBlocked, &["h3"])
        .unwrap();
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    shows(
        &h2,
        "docker info",
        &["behind NAT", "pontoon swarm anywhere on"],
    );
    shows(&h2, &pontoon("node ls"), &["anywhere is off"]);
    assert_eq!(h2.ok(&pontoon("swarm anywhere")), "off");

    switch_on(&h1, "--tcp-port 443");
    shows(
        &h2,
        &pontoon("swarm anywhere"),
        &["on at 6783/udp and 443/tcp"],
    );
    assert!(!h2.ok("docker info 2>&1").contains("behind NAT"));
    join_as_printed(&h3, &h1);
    create_overlay(&h1);
    run(&h2, "web", "--network att");
    run(&h3, "db", "--network att");

    shows(
        &h1,
        &pontoon("node ls --all --probe"),
        &[
            "h2 h1 direct 198.18.1.11:6783",
            " ms 1",
            "h2 h3 relayed by h1",
            "h3 h2 TCP, relayed by h1",
            BLOCKED,
        ],
    );
    assert_eq!(
        h1.json(&pontoon("node ls h3 --format json"))[0]["Name"],
        "h3"
    );
    shows(&h1, &pontoon("node ls h9"), &["node h9 not found"]);
    shows(&h2, &pontoon("node ls --all"), &["not a swarm manager"]);
    shows(
        &h3,
        &pontoon("network explain db web"),
        &[
            "path to h2: TCP, relayed by h1; round trip",
            BLOCKED,
            "db reaches web\n",
        ],
    );
    shows(
        &h2,
        &pontoon("node ls --probe && curl -s http://127.0.0.1:9323/metrics | grep ^pontoon_path"),
        &[
            r#"kind="relayed",name="h3""#,
            r#"relay="h1"} 1"#,
            "round_trip_seconds{",
            "mtu_bytes{",
        ],
    );
    traffic_has_the_paths(&h1);
    doctor_names_the_ports(&h1, &h2);
    h1.ok("docker node update --label-add pontoon.relay=false h1");
    shows(&h2, &pontoon("node ls --probe"), &["no third node relays"]);
    migrate_refuses_the_way_back(&h2);
    lab.assert_clean();
}

fn traffic_has_the_paths(manager: &Host) {
    eventually_eq(TIMEOUT, (3, 6), || {
        manager.sh(&pontoon("node ls --all --probe"));
        let traffic =
            manager.json("curl -s --unix-socket ${DOCKER_HOST#unix://} localhost/pontoon/traffic");
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let mut paths = Vec::from_iter(
            list(&traffic["Nodes"])
                .iter()
                .flat_map(|node| list(&node["Paths"])),
        );
        paths.retain(|path| path["IsEncrypted"] == true && path["RoundTripMicroseconds"].is_u64());
        (list(&traffic["Anywhere"]).len(), paths.len())
    });
}

fn doctor_names_the_ports(manager: &Host, worker: &Host) {
    let doctor = pontoon("doctor | grep -E '^(nodes|paths)'");
    for host in [manager, worker] {
        shows(host, &doctor, &["nodes ok", "paths ok path to h3", "MTU"]);
    }
    // `node add` and `node upgrade` depend on this check too.
    let socket = worker.socket().display().to_string();
    let answers =
        format!("curl -s --unix-socket {socket} http://d/pontoon/tunnels | jq -c 'map(.Answers)'");
    shows(worker, &answers, &["[true,true]"]);
    for (rule, closed) in [
        ("tcp --syn --dport 443", "443/tcp"),
        ("udp --dport 6783", "6783/udp"),
    ] {
        manager.ok(&format!("iptables -I INPUT -p {rule} -j DROP"));
        let output = shows(
            worker,
            &doctor,
            &[&format!("manager h1 does not answer at {closed}")],
        );
        assert!(!output.contains(":7946") && !output.contains("VXLAN"));
        if closed == "6783/udp" {
            shows(
                manager,
                &doctor,
                &["no node reaches this manager at 6783/udp"],
            );
        }
        manager.ok(&format!("iptables -D INPUT -p {rule} -j DROP"));
    }
}

fn migrate_refuses_the_way_back(node: &Host) {
    let dir = node.dir().display().to_string();
    node.ok(&format!("mkdir -p {dir}/docker/swarm-moved-to-pontoon"));
    let undo = format!(
        "migrate --undo --dry-run --from {dir}/docker --from-exec-root {dir}/docker-run \
         --data-root {dir}/data --exec-root {dir}/exec"
    );
    shows(node, &pontoon(&undo), &["run pontoon swarm anywhere off"]);
}
