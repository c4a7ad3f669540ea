//! The page `/metrics` for Prometheus: Docker's names where Docker has them, ours with the prefix `pontoon_`.
//!
//! Each request takes the numbers anew; nothing is kept for it. `docs/reference.md` lists all names.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;
use engine::{Action, BUCKETS};
use engine_types::pontoon::ScheduledJob;
use engine_types::traffic::{Side, Totals};
use http_endpoint::Limit;
use metrics_page::{Kind, Page};
use swarm_node::{ListedPath, Phase};
use tokio::net::TcpListener;

use crate::backend::Backend;

const CONNECTIONS: Limit = Limit {
    name: "metrics",
    per_source: 16,
    total: 128,
};
/// How long a connection may take for its one request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Serves `/metrics` until the daemon ends. There is no authentication, as in Docker.
pub async fn serve_metrics(listener: TcpListener, backend: Backend) {
    let page = async |State(backend): State<Backend>| respond(page(&backend).await);
    let routes = Router::new().route("/metrics", get(page));
    http_endpoint::serve(listener, CONNECTIONS, TIMEOUT, routes.with_state(backend)).await;
}

/// Serves the part of that page which a host without an engine has.
pub async fn serve_network_metrics(listener: TcpListener, controller: cnm::Controller) {
    let page = async |State(controller): State<cnm::Controller>| {
        let (mut page, metrics) = (Page::default(), controller.metrics().await);
        flows(&mut page, &metrics);
        networks(&mut page, metrics);
        respond(page.text)
    };
    let routes = Router::new().route("/metrics", get(page));
    http_endpoint::serve(
        listener,
        CONNECTIONS,
        TIMEOUT,
        routes.with_state(controller),
    )
    .await;
}

fn respond(text: String) -> axum::response::Response {
    ([(header::CONTENT_TYPE, Page::CONTENT_TYPE)], text).into_response()
}

async fn page(backend: &Backend) -> String {
    let mut page = Page::default();
    engine(&mut page, backend);
    swarm(&mut page, backend.cluster.metrics().await);
    let mut metrics = backend.networks.metrics().await;
    let mut own = backend.cluster.list_paths(false).await.unwrap_or_default();
    // Otherwise the series of a swarm would grow with the square of its nodes.
    own.paths.retain(|path| !path.is_idle());
    paths(&mut page, &own.paths);
    if own.switch.phase == Phase::On {
        let mtu = |path: &ListedPath| Some((path.address.parse().ok()?, u32::from(path.mtu?)));
        metrics.path_mtus = own.paths.iter().filter_map(mtu).collect();
    }
    flows(&mut page, &metrics);
    networks(&mut page, metrics);
    page.text
}

fn engine(page: &mut Page, backend: &Backend) {
    let (engine, system) = (&backend.engine, backend.system.load());
    let (running, paused, stopped, _) = engine.counts();
    let states = [
        ("running", running),
        ("paused", paused),
        ("stopped", stopped),
    ];
    page.family(
        "engine_daemon_container_states_containers",
        Kind::Gauge,
        "Containers by state",
    );
    for (state, count) in states {
        page.sample(&[("state", state)], count);
    }
    page.family(
        "engine_daemon_engine_info",
        Kind::Gauge,
        "The engine and its host",
    );
    let labels = [
        ("architecture", std::env::consts::ARCH),
        ("commit", &system.settings.git_commit),
        ("daemon_id", &system.id),
        ("graphdriver", &system.settings.storage_driver),
        ("kernel", &system.kernel),
        ("os", &system.operating_system),
        ("os_type", "linux"),
        ("os_version", &system.os_version),
        ("version", &system.settings.version),
    ];
    page.sample(&labels, 1);
    page.gauge(
        "engine_daemon_engine_cpus_cpus",
        "CPUs of the host",
        crate::system::cpus(),
    );
    page.gauge(
        "engine_daemon_engine_memory_bytes",
        "Memory of the host",
        crate::system::memory(),
    );
    let events = engine.events();
    page.counter(
        "engine_daemon_events_total",
        "Events since the daemon was started",
        events.published(),
    );
    page.gauge(
        "engine_daemon_events_subscribers_total",
        "Clients that follow the events",
        events.listeners(),
    );
    let metrics = engine.metrics();
    let checks = [
        (
            "engine_daemon_health_checks_total",
            "Health checks that were run",
            &metrics.health_checks,
        ),
        (
            "engine_daemon_health_checks_failed_total",
            "Health checks that failed",
            &metrics.failed_health_checks,
        ),
    ];
    for (name, help, count) in checks {
        page.counter(name, help, count.load(Ordering::Relaxed));
    }
    let durations = metrics.durations();
    for (name, help, is_network) in [
        (
            "engine_daemon_container_actions_seconds",
            "Duration of actions on containers",
            false,
        ),
        (
            "engine_daemon_network_actions_seconds",
            "Duration of actions on containers' networks",
            true,
        ),
    ] {
        page.family(name, Kind::Histogram, help);
        for (action, histogram) in &durations {
            match action {
                Action::Container(action) if !is_network => add_histogram(page, action, histogram),
                Action::Network(action) if is_network => add_histogram(page, action, histogram),
                _ => {}
            }
        }
    }
}

fn add_histogram(page: &mut Page, action: &str, histogram: &engine::Histogram) {
    let action = ("action", action);
    for (count, bound) in histogram.buckets.iter().zip(BUCKETS) {
        page.line("_bucket", &[action, ("le", &bound.to_string())], count);
    }
    page.line("_bucket", &[action, ("le", "+Inf")], histogram.count);
    page.line("_sum", &[action], histogram.seconds);
    page.line("_count", &[action], histogram.count);
}

fn scheduled_jobs(page: &mut Page, jobs: &[ScheduledJob]) {
    let help = "Whether a scheduled job's last run has failed";
    page.family("pontoon_job_failed", Kind::Gauge, help);
    for job in jobs {
        page.sample(&[("service", &job.name)], u8::from(!job.error.is_empty()));
    }
    let help = "Whether a scheduled job's next run is overdue";
    page.family("pontoon_job_missed", Kind::Gauge, help);
    for job in jobs {
        page.sample(&[("service", &job.name)], u8::from(job.is_missed));
    }
}

fn swarm(page: &mut Page, metrics: Option<swarm_node::Metrics>) {
    let objects = metrics.as_ref().and_then(|m| m.objects.as_ref());
    page.gauge(
        "swarm_node_manager",
        "Whether this node is a manager",
        u8::from(objects.is_some()),
    );
    let Some(metrics) = &metrics else { return };
    page.family("swarm_node_info", Kind::Gauge, "The swarm and this node");
    page.sample(
        &[
            ("node_id", &metrics.node_id),
            ("swarm_id", &metrics.cluster_id),
        ],
        1,
    );
    if let Some(objects) = objects {
        page.gauge(
            "swarm_manager_leader",
            "Whether this manager is the leader",
            u8::from(objects.leader),
        );
        for (name, help, states) in [
            ("swarm_manager_nodes", "Nodes by state", &objects.nodes),
            (
                "swarm_manager_tasks_total",
                "Tasks by state",
                &objects.tasks,
            ),
        ] {
            page.family(name, Kind::Gauge, help);
            for (state, count) in states {
                page.sample(&[("state", state)], count);
            }
        }
        scheduled_jobs(page, &objects.scheduled_jobs);
        page.gauge("swarm_manager_services_total", "Services", objects.services);
        page.gauge(
            "swarm_manager_networks_total",
            "Networks of the swarm",
            objects.networks,
        );
        page.gauge("swarm_manager_secrets_total", "Secrets", objects.secrets);
        page.gauge("swarm_manager_configs_total", "Configs", objects.configs);
    }
    if let Some(gossip) = &metrics.gossip {
        page.gauge(
            "pontoon_gossip_members",
            "Nodes that answer, this one included",
            gossip.members,
        );
        page.gauge(
            "pontoon_gossip_failed_members",
            "Nodes that stopped answering and have not left",
            gossip.failed,
        );
        page.gauge(
            "pontoon_gossip_health_score",
            "0 is healthy; 7 if hardly any node answers this one",
            gossip.health,
        );
        page.gauge(
            "pontoon_gossip_queue_messages",
            "Messages that wait to be sent",
            gossip.queued,
        );
        page.gauge(
            "pontoon_gossip_entries",
            "Endpoints and names that are known from all nodes",
            gossip.entries,
        );
        let rejected = gossip.rejected_packets + gossip.rejected_streams + gossip.rejected_events;
        page.counter(
            "pontoon_gossip_rejected_total",
            "Messages that were malformed or had a wrong key",
            rejected,
        );
    }
}

fn paths(page: &mut Page, paths: &[ListedPath]) {
    page.family(
        "pontoon_path_info",
        Kind::Gauge,
        "The tunnel's path to a node",
    );
    for path in paths {
        let labels = [
            ("kind", &*path.kind),
            ("name", &path.name),
            ("node", &path.address),
            ("reason", &path.reason),
            ("relay", &path.relay),
        ];
        page.sample(&labels, 1);
    }
    page.family(
        "pontoon_path_round_trip_seconds",
        Kind::Gauge,
        "Round trip of the tunnel's path to a node",
    );
    for path in paths {
        if let Some(microseconds) = path.round_trip_microseconds {
            page.sample(&[("node", &path.address)], microseconds as f64 / 1e6);
        }
    }
}

fn flows(page: &mut Page, metrics: &cnm::Metrics) {
    type Count = fn(&Totals) -> u64;
    let families: [(_, _, Count); 3] = [
        (
            "pontoon_flow_connections_total",
            "Connections between two services",
            |t| t.connections,
        ),
        (
            "pontoon_flow_sent_bytes_total",
            "Bytes from the client of these connections",
            |t| t.sent_bytes,
        ),
        (
            "pontoon_flow_received_bytes_total",
            "Bytes to the client of these connections",
            |t| t.received_bytes,
        ),
    ];
    for (name, help, count) in families {
        page.family(name, Kind::Counter, help);
        for (pair, totals) in &metrics.flows {
            let seen_by = if pair.seen_by == Side::Client {
                "client"
            } else {
                "server"
            };
            let mut labels = vec![
                ("from", &*pair.from),
                ("network", &pair.network),
                ("seen_by", seen_by),
                ("to", &pair.to),
                ("verdict", pair.verdict.as_str()),
            ];
            if pair.is_probe {
                labels.push(("probe", "true"));
            }
            page.sample(&labels, count(totals));
        }
    }
    page.counter(
        "pontoon_flow_lost_records_total",
        "Records of flows that were given up to make room",
        metrics.lost_flow_records,
    );
    page.counter(
        "pontoon_flow_lost_packets_total",
        "Packets that no flow has counted, for lack of room",
        metrics.lost_flow_packets,
    );
}

fn networks(page: &mut Page, metrics: cnm::Metrics) {
    page.kernel(&[(&[], metrics.kernel)]);
    page.counter(
        "pontoon_service_table_overflows_total",
        "Times that a table of load balancing had no space for a flow",
        metrics.kernel.overflows,
    );
    page.counter(
        "pontoon_resolver_queries_total",
        "DNS queries that were answered",
        metrics.resolver.replies,
    );
    page.counter(
        "pontoon_resolver_failures_total",
        "DNS queries that no name server answered",
        metrics.resolver.failures,
    );
    page.family(
        "pontoon_path_mtu_bytes",
        Kind::Gauge,
        "Longest IP packet that reaches a node",
    );
    for (node, mtu) in &metrics.path_mtus {
        page.sample(&[("node", &node.to_string())], mtu);
    }
    page.family(
        "pontoon_service_backends",
        Kind::Gauge,
        "Tasks that a service's name leads to",
    );
    for ((network, service), count) in &metrics.backends {
        page.sample(&[("network", network), ("service", service)], count);
    }
    type Count = fn(&cnm::Traffic) -> u64;
    let traffic: [(_, _, Count); 4] = [
        ("receive_bytes", "Bytes received", |t| t.received_bytes),
        ("receive_packets", "Packets received", |t| {
            t.received_packets
        }),
        ("transmit_bytes", "Bytes sent", |t| t.sent_bytes),
        ("transmit_packets", "Packets sent", |t| t.sent_packets),
    ];
    for (name, help, count) in traffic {
        let family = format!("pontoon_network_{name}_total");
        page.family(&family, Kind::Counter, &format!("{help} by a container"));
        for interface in &metrics.interfaces {
            let labels = [
                ("container", &interface.container[..]),
                ("network", &interface.network),
            ];
            page.sample(&labels, count(&interface.traffic));
        }
        let family = format!("pontoon_fast_path_{name}_total");
        page.family(&family, Kind::Counter, &format!("{help} on the fast path"));
        for (network, traffic) in &metrics.fast_paths {
            page.sample(&[("network", network)], count(traffic));
        }
    }
}
