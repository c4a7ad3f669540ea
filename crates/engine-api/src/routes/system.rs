//! The engine itself: ping, version, info, events.

use std::collections::BTreeSet;

use axum::Router;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use engine_types::Error;
use engine_types::system::{DeviceInfo, PluginsInfo};
use futures_util::StreamExt;
use plugin_client::Kind;

use crate::backend::{Api, Backend};
use crate::body;
use crate::events::EventQuery;
use crate::params::Params;
use crate::reply::{Reply, ok};
use crate::routing::{get, head};
use crate::version::ApiVersion;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/_ping", get(ping).merge(head(ping_head)))
        .route("/version", get(version))
        .route("/info", get(info))
        .route("/events", get(events))
}

async fn ping(State(api): State<Api>) -> Response {
    (ping_headers(&api), "OK").into_response()
}

async fn ping_head(State(api): State<Api>) -> Response {
    let mut headers = ping_headers(&api);
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    headers.into_response()
}

fn ping_headers(api: &Api) -> HeaderMap {
    let swarm = api.backend.cluster.ping_header();
    let pairs = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::CACHE_CONTROL, "no-cache, no-store, must-revalidate"),
        (header::PRAGMA, "no-cache"),
        // With version 2, clients without buildx would use BuildKit, too.
        (HeaderName::from_static("builder-version"), "1"),
        (HeaderName::from_static("swarm"), &swarm),
    ];
    pairs
        .into_iter()
        .filter_map(|(name, value)| Some((name, HeaderValue::from_str(value).ok()?)))
        .collect()
}

async fn version(State(api): State<Api>) -> Reply {
    ok(&api.backend.system.load().version_response())
}

/// Lists the drivers of this host. Returns warnings about plugins that do not work.
fn add_plugins(backend: &Backend, info: &mut PluginsInfo) -> Vec<String> {
    let plugins = backend.engine.plugin_clients();
    info.network = backend.networks.driver_names();
    info.volume = vec!["local".to_owned()];
    for (kind, name) in plugins.known() {
        let list = match kind {
            Kind::Volume => &mut info.volume,
            Kind::Network => &mut info.network,
            Kind::Log => &mut info.log,
            Kind::Ipam | Kind::Authorization => continue,
        };
        if !list.contains(&name) {
            list.push(name);
        }
    }
    let mut warnings = plugins.warnings();
    for (name, is_asked) in backend.authorization.plugins() {
        if is_asked {
            info.authorization.get_or_insert_default().push(name);
        } else {
            warnings.push(format!(
                "WARNING: authorization plugin {name} is disabled or removed, and checks no request"
            ));
        }
    }
    warnings
}

async fn info(State(api): State<Api>, Extension(version): Extension<ApiVersion>) -> Reply {
    let backend = &api.backend;
    let mut info = backend.system.load().info();
    info.firewall_backend = info.firewall_backend.filter(|_| version.at_least(49));
    let (running, paused, stopped, images) = backend.engine.counts();
    info.containers = running + paused + stopped;
    info.containers_running = running;
    info.containers_paused = paused;
    info.containers_stopped = stopped;
    info.images = images;
    info.default_runtime = backend.engine.runtime_for_new_containers().await;
    let plugin_warnings = add_plugins(backend, &mut info.plugins);
    let (devices, cdi_faults) = backend.engine.cdi_devices().await?;
    let device = |id| DeviceInfo {
        source: "cdi".into(),
        id,
    };
    info.discovered_devices = devices.into_iter().map(device).collect();
    info.swarm = backend.cluster.info().await;
    // A manager reports the overlaps on its own host, too.
    let mut warnings = BTreeSet::from_iter(backend.networks.overlap_warnings());
    warnings.extend(plugin_warnings);
    warnings.extend(cdi_faults.iter().map(|fault| format!("WARNING: {fault}")));
    warnings.extend(backend.networks.waiting());
    warnings.extend(backend.networks.lost_address_warnings());
    warnings.extend(backend.networks.firewall_warnings());
    warnings.extend(
        backend
            .engine
            .check_data_root()
            .err()
            .map(|error| format!("WARNING: {error}")),
    );
    warnings.extend(info.swarm.warnings.iter().flatten().cloned());
    for warning in warnings {
        info.warnings.get_or_insert_default().push(warning);
    }
    info.n_events_listener = backend.engine.events().listeners();
    if version.at_least(50) {
        return ok(&info);
    }
    let mut info = serde_json::to_value(info).map_err(Error::system)?;
    for (field, family) in [
        ("BridgeNfIptables", "iptables"),
        ("BridgeNfIp6tables", "ip6tables"),
    ] {
        let setting = format!("/proc/sys/net/bridge/bridge-nf-call-{family}");
        info[field] = std::fs::read(setting)
            .is_ok_and(|text| text.starts_with(b"1"))
            .into();
    }
    ok(&info)
}

async fn events(State(api): State<Api>, params: Params) -> Reply {
    let (since, until) = (params.timestamp("since")?, params.timestamp("until")?);
    let query = EventQuery::new(params.filters()?, since, until)?;
    let (history, live) = api.backend.engine.events().subscribe();
    let lines = query
        .stream(history, live)
        .take_until(api.stop.clone().cancelled_owned())
        .filter_map(|event| std::future::ready(serde_json::to_value(event).ok()));
    Ok(body::json_lines(lines))
}
