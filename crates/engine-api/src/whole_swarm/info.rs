//! `docker info`: this manager's answer, with the swarm's totals and a section for each node.

use axum::Router;
use axum::extract::{Extension, Request, State};
use engine_types::system::Info;
use serde_json::{Value, json};
use swarm_node::NodeEngine;
use swarm_node::remote::read_json;

use super::listing::Warnings;
use super::messages::{Local, add, set};
use crate::backend::Api;
use crate::remote::Nodes;
use crate::reply::Reply;
use crate::routing::get;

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
        nodes.ask_all::<Info>("/info"),
        super::create::reserved(&api, &nodes),
    );
    let mut info: Value = read_json(own).await?;
    let answers = answers?;
    let reserved = reserved?;
    for (key, zero) in totals(&Info::default()) {
        set(&mut info, key, zero);
    }
    for (_, part) in &answers.found {
        add(&mut info, Value::from_iter(totals(part)));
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

/// Returns the fields that are summed over all nodes.
fn totals(info: &Info) -> [(&'static str, Value); 7] {
    [
        ("Containers", info.containers.into()),
        ("ContainersRunning", info.containers_running.into()),
        ("ContainersPaused", info.containers_paused.into()),
        ("ContainersStopped", info.containers_stopped.into()),
        ("Images", info.images.into()),
        ("NCPU", info.n_cpu.into()),
        ("MemTotal", info.mem_total.into()),
    ]
}

fn heading(node: &NodeEngine, state: &str) -> [Value; 3] {
    [
        json!([format!(" {}", node.name), node.address]),
        detail("ID", &node.id),
        detail("Status", &format!("{state}, {}", node.availability)),
    ]
}

fn usage(info: &Info, (nano_cpus, bytes): (i64, i64)) -> [Value; 3] {
    let containers = format!(
        "{} ({} running, {} paused, {} stopped)",
        info.containers, info.containers_running, info.containers_paused, info.containers_stopped
    );
    [
        detail("Containers", &containers),
        detail(
            "Reserved CPUs",
            &format!("{} / {}", nano_cpus as f64 / 1e9, info.n_cpu),
        ),
        detail(
            "Reserved Memory",
            &format!("{} MiB / {} MiB", bytes >> 20, info.mem_total >> 20),
        ),
    ]
}

fn description(info: &Info) -> [Value; 3] {
    let mut labels = info.labels.clone();
    labels.extend([
        format!("kernelversion={}", info.kernel_version),
        format!("operatingsystem={}", info.operating_system),
        format!("ostype={}", info.os_type),
        format!("storagedriver={}", info.driver),
    ]);
    labels.sort();
    [
        detail("Labels", &labels.join(", ")),
        detail("UpdatedAt", &info.system_time),
        detail("ServerVersion", &info.server_version),
    ]
}

fn detail(name: &str, value: &str) -> Value {
    json!([format!("  └ {name}"), value])
}
