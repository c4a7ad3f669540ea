//! `docker info`: this manager's answer, with the swarm's totals and a section for each node.

use axum::Router;
use axum::extract::{Extension, Request, State};
use serde_json::{Value, json};
use swarm_node::NodeEngine;

use super::listing::Warnings;
use super::messages::{Local, add, set, text};
use crate::backend::Api;
use crate::remote::{Nodes, read_json};
use crate::reply::Reply;
use crate::routing::get;

const TOTALS: [&str; 7] = [
    "Containers",
    "ContainersRunning",
    "ContainersPaused",
    "ContainersStopped",
    "Images",
    "NCPU",
    "MemTotal",
];

pub fn routes() -> Router<Api> {
    Router::new().route("/info", get(info))
}

async fn info(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    request: Request,
) -> Reply {
    let (own, answers, reserved) = tokio::join!(
        local.answer(request),
        nodes.ask_all::<Value>("/info"),
        super::create::reserved(&api, &nodes),
    );
    let mut info: Value = read_json(own).await?;
    let answers = answers?;
    let reserved = reserved?;
    for key in TOTALS {
        set(&mut info, key, 0);
        for (_, part) in &answers.found {
            add(&mut info, json!({key: part[key]}));
        }
    }
    // Each manager takes all requests itself, as only the first Swarm's primary did.
    let mut status = vec![
        json!(["Role", "primary"]),
        json!(["Strategy", "spread"]),
        json!(["Filters", "health, port, dependency, affinity, constraint"]),
        json!([
            "Nodes",
            (answers.found.len() + answers.failed.len()).to_string()
        ]),
    ];
    for (node, part) in &answers.found {
        status.extend(heading(
            node,
            if node.is_ready { "ready" } else { "connecting" },
        ));
        status.extend(usage(
            part,
            reserved.get(&node.id).copied().unwrap_or_default(),
        ));
        status.extend(description(part));
    }
    let mut warnings = Warnings::default();
    for (node, error) in answers.failed {
        status.extend(heading(&node, "unavailable"));
        status.push(detail("Error", &error.message));
        add(
            &mut info,
            json!({"Warnings": [format!("WARNING: {error}: listings leave it out")]}),
        );
        warnings.0.push(error.message);
    }
    set(&mut info, "SystemStatus", status);
    warnings.reply(&info)
}

fn heading(node: &NodeEngine, state: &str) -> [Value; 3] {
    [
        json!([format!(" {}", node.name), node.address]),
        detail("ID", &node.id),
        detail("Status", &format!("{state}, {}", node.availability)),
    ]
}

fn usage(info: &Value, (nano_cpus, bytes): (i64, i64)) -> [Value; 3] {
    let [all, running, paused, stopped, _, cpus, memory] =
        TOTALS.map(|key| info[key].as_i64().unwrap_or(0));
    let containers = format!("{all} ({running} running, {paused} paused, {stopped} stopped)");
    [
        detail("Containers", &containers),
        detail(
            "Reserved CPUs",
            &format!("{} / {cpus}", nano_cpus as f64 / 1e9),
        ),
        detail(
            "Reserved Memory",
            &format!("{} MiB / {} MiB", bytes >> 20, memory >> 20),
        ),
    ]
}

fn description(info: &Value) -> [Value; 3] {
    let own = info["Labels"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let mut labels = Vec::from_iter(own.map(str::to_owned));
    for (label, field) in [
        ("kernelversion", "KernelVersion"),
        ("operatingsystem", "OperatingSystem"),
        ("ostype", "OSType"),
        ("storagedriver", "Driver"),
    ] {
        labels.push(format!("{label}={}", text(info, field)));
    }
    labels.sort();
    [
        detail("Labels", &labels.join(", ")),
        detail("UpdatedAt", text(info, "SystemTime")),
        detail("ServerVersion", text(info, "ServerVersion")),
    ]
}

fn detail(name: &str, value: &str) -> Value {
    json!([format!("  └ {name}"), value])
}
