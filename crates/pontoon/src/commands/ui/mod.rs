//! `pontoon ui`: serves the live map on loopback. The page is in `page/`, and is served as it is written.
//!
//! The process passes four of the daemon's routes on, which change nothing. Every path begins with a random token: other users of the
//! host do not know it. Other web sites that resolve their name to 127.0.0.1 fail at the check of `Host`.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use api_client::ask;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use clap::{Arg, ArgMatches, Command, value_parser};
use http_endpoint::Limit;
use tokio::net::TcpListener;

use super::client::{host, host_arg};

const CONNECTIONS: Limit = Limit {
    name: "live map",
    per_source: 64,
    total: 64,
};
const TIMEOUT: Duration = Duration::from_secs(60);

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// Path, type and content.
const FILES: [(&str, &str, &str); 19] = [
    (
        "",
        "text/html; charset=utf-8",
        include_str!("page/index.html"),
    ),
    (
        "style.css",
        "text/css; charset=utf-8",
        include_str!("page/style.css"),
    ),
    ("camera.js", SCRIPT, include_str!("page/camera.js")),
    ("dagre.min.js", SCRIPT, include_str!("page/dagre.min.js")),
    ("dom.js", SCRIPT, include_str!("page/dom.js")),
    (
        "explanation.js",
        SCRIPT,
        include_str!("page/explanation.js"),
    ),
    ("fold.js", SCRIPT, include_str!("page/fold.js")),
    ("graph.js", SCRIPT, include_str!("page/graph.js")),
    ("labels.js", SCRIPT, include_str!("page/labels.js")),
    ("layers.js", SCRIPT, include_str!("page/layers.js")),
    ("layout.js", SCRIPT, include_str!("page/layout.js")),
    ("lists.js", SCRIPT, include_str!("page/lists.js")),
    ("main.js", SCRIPT, include_str!("page/main.js")),
    ("map.js", SCRIPT, include_str!("page/map.js")),
    ("members.js", SCRIPT, include_str!("page/members.js")),
    ("outcomes.js", SCRIPT, include_str!("page/outcomes.js")),
    ("panel.js", SCRIPT, include_str!("page/panel.js")),
    ("ring.js", SCRIPT, include_str!("page/ring.js")),
    ("view.js", SCRIPT, include_str!("page/view.js")),
];

const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
];

struct Site {
    daemon: String,
    token: String,
}

pub fn command() -> Command {
    Command::new("ui")
        .about("Show networks, services and their traffic as a live map in a browser")
        .long_about(
            "Show networks, services and their traffic as a live map in a browser.\n\n\
             Prints an address on 127.0.0.1 with a secret token, and serves it until it is stopped. The page changes nothing. On a manager, \
             it shows the whole swarm, and in a mesh all hosts. From another machine, forward the port: ssh -L 8642:127.0.0.1:8642 HOST pontoon ui --port 8642",
        )
        .arg(Arg::new("port").long("port").value_parser(value_parser!(u16)).help("Port to listen on [default: any free one]"))
        .arg(host_arg())
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let site = Site {
        daemon: host(matches)?,
        token: engine_types::id::random()?.split_off(32),
    };
    let port = matches.get_one("port").copied().unwrap_or_default();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(serve(site, port))
}

async fn serve(site: Site, port: u16) -> Result<()> {
    // Fails if there is no daemon, and starts the recording.
    ask(
        &site.daemon,
        "GET",
        "/pontoon/traffic?mesh=1&seconds=0",
        TIMEOUT,
    )
    .await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("cannot listen on 127.0.0.1:{port}"))?;
    println!("http://{}/{}/", listener.local_addr()?, site.token);
    eprintln!("Open this address in a browser. Ctrl-C ends the map.");
    let routes = Router::new().fallback_service(get(answer).with_state::<()>(Arc::new(site)));
    match http_endpoint::serve(listener, CONNECTIONS, TIMEOUT, routes).await {}
}

/// Any port will do, because `ssh -L` may use another.
fn is_loopback(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| {
        host.to_str()
            .ok()?
            .parse::<axum::http::uri::Authority>()
            .ok()
    });
    host.is_some_and(|host| matches!(host.host(), "127.0.0.1" | "localhost" | "[::1]"))
}

/// Takes the same time wherever the two differ.
fn is_same(a: &str, b: &str) -> bool {
    a.len() == b.len()
        && a.bytes()
            .zip(b.bytes())
            .fold(0, |differs, (a, b)| differs | (a ^ b))
            == 0
}

async fn answer(State(site): State<Arc<Site>>, uri: Uri, headers: HeaderMap) -> Response {
    let path = uri
        .path()
        .strip_prefix('/')
        .and_then(|path| path.split_once('/'));
    let Some((_, path)) =
        path.filter(|(token, _)| is_same(token, &site.token) && is_loopback(&headers))
    else {
        return (
            StatusCode::FORBIDDEN,
            HEADERS,
            "Open the address that `pontoon ui` has printed.\n",
        )
            .into_response();
    };
    if let Some((_, kind, content)) = FILES.iter().find(|(name, ..)| *name == path) {
        return (HEADERS, [(header::CONTENT_TYPE, *kind)], *content).into_response();
    }
    if !matches!(path, "overview" | "traffic" | "policies" | "explain") {
        return (StatusCode::NOT_FOUND, HEADERS, "Not found.\n").into_response();
    }
    let route = format!("/pontoon/{path}?mesh=1&{}", uri.query().unwrap_or_default());
    match ask(&site.daemon, "GET", &route, TIMEOUT).await {
        Ok(json) => (HEADERS, [(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(error) => (StatusCode::BAD_GATEWAY, HEADERS, error.to_string()).into_response(),
    }
}
