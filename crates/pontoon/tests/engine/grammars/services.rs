//! Placement and image names of services.

use lab::Host;
use serde_json::{Value, json};

use super::api::{Answer, delete, get, post, text};
use super::{Grammar, compare};
use crate::common::{Shell as _, swarm_init, wait_until};

#[lab::test(full, busy)]
fn services_are_placed_as_by_dockerd() {
    compare(prepare, GRAMMARS);
}

fn prepare(host: &Host) {
    swarm_init(host);
    host.ok("docker node update --label-add disk=ssd --label-add Zone=a $(docker node ls -q)");
}

fn create(host: &Host, replicas: u32, task: Value) -> Answer {
    let spec = json!({"Mode": {"Replicated": {"Replicas": replicas}}, "TaskTemplate": task});
    Ok(text(&post(host, "/services/create", &spec)?["ID"]))
}

/// Returns whether the node gets a task with this placement.
fn place(host: &Host, placement: Value) -> Answer {
    let container = json!({"Image": "busybox", "Command": ["true"]});
    let task = json!({"ContainerSpec": container, "Placement": placement, "RestartPolicy": {"Condition": "none"}});
    let id = create(host, 1, task)?;
    let filters = encodings::percent::encode(&json!({"service": [id]}).to_string());
    let mut is_placed = false;
    wait_until(60, "the scheduler decides", || {
        let task = &get(host, &format!("/tasks?filters={filters}")).unwrap()[0];
        is_placed = task["NodeID"].as_str().is_some_and(|id| !id.is_empty());
        is_placed || text(&task["Status"]["Err"]).contains("no suitable node")
    });
    delete(host, &format!("/services/{id}"));
    Ok(is_placed.to_string())
}

#[rustfmt::skip]
const GRAMMARS: &[Grammar] = &[
    Grammar { name: "constraints", cost: 8, known: &[],
        parts: &["node.role NODE.Role node.labels.disk node.labels.zone node.labels.Zone node.labels. engine.labels.x node.ip node.platform.os node.x 1x",
            "== == != != ␣==␣ = ===", "manager Manager ssd SSD s* a linux 198.18.0.0/15 10.0.0.1 ~a a␣b ε"],
        ask: |host, constraint| place(host, json!({"Constraints": [constraint]})) },
    Grammar { name: "preferences", cost: 40, known: &[],
        parts: &["node.labels. NODE.labels. engine.labels. node. ε", "disk none ε"],
        ask: |host, label| place(host, json!({"Preferences": [{"Spread": {"SpreadDescriptor": label}}]})) },
    Grammar { name: "image names of services", cost: 4, known: &[],
        parts: &["ε ε docker.io/ a.test:5/ A.test/ Up/ [::1]:5/ a_b.test/ -a.test/", "app me/app a__b a___b a- App", "ε :1 :.1 : @sha256:1"],
        ask: |host, image| {
            let id = create(host, 0, json!({"ContainerSpec": {"Image": image}}))?;
            delete(host, &format!("/services/{id}"));
            Ok("created".into())
        } },
];
