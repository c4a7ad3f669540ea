//! Wraps the routes with what every request needs: the API version is taken off the path, and Docker's headers are added.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Method, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use engine_types::Error;
use plugin_client::{Authorization, Step, requester};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Layer;

use crate::authorization;
use crate::connection::HttpService;
use crate::drain;
use crate::reply::Failure;
use crate::version::{self, MAX_VERSION};

#[derive(Clone)]
pub struct Shared {
    /// Value of the `Server` header.
    server: Arc<str>,
    /// Requests that change something. They run in tasks of their own, so that they finish even when the client leaves.
    pub changes: TaskTracker,
    /// Plugins that have to allow each request.
    pub authorization: Option<Authorization>,
}

impl Shared {
    pub fn new(server: &str) -> Self {
        Self {
            server: server.into(),
            changes: TaskTracker::new(),
            authorization: None,
        }
    }
}

pub fn wrap(routes: Router, shared: Shared) -> impl HttpService {
    middleware::from_fn_with_state(shared, handle).layer(routes)
}

async fn handle(State(shared): State<Shared>, request: Request, next: Next) -> Response {
    let mut request = request.map(drain::drain_on_drop);
    crate::client::note(&mut request);
    let request_line = format!("{} {}", request.method(), request.uri());
    let response = match &shared.authorization {
        Some(plugins) if plugins.is_enabled() => {
            answer_if_authorized(plugins, &shared, request, next).await
        }
        _ => answer(&shared, request, next).await,
    };
    let mut response = response.unwrap_or_else(|error| Failure(error).into_response());
    tracing::debug!(status = response.status().as_u16(), "{request_line}");
    let version = MAX_VERSION.to_string();
    let headers = response.headers_mut();
    for (name, value) in [
        (HeaderName::from_static("api-version"), version.as_str()),
        (HeaderName::from_static("docker-experimental"), "false"),
        (HeaderName::from_static("ostype"), "linux"),
        (header::SERVER, &shared.server),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(name, value);
        }
    }
    response
}

async fn answer_if_authorized(
    plugins: &Authorization,
    shared: &Shared,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let (request, mut exchange) = authorization::describe_request(request).await?;
    plugins.check(Step::Request, &exchange).await?;
    let response = answer(shared, request, next).await;
    let response = response.unwrap_or_else(|error| Failure(error).into_response());
    let response = authorization::describe_response(response, &mut exchange).await?;
    plugins.check(Step::Response, &exchange).await?;
    Ok(response)
}

async fn answer(shared: &Shared, mut request: Request, next: Next) -> Result<Response, Error> {
    version::strip(&mut request)?;
    escape_link_name(&mut request);
    if request.method().is_safe() {
        return Ok(next.run(request).await);
    }
    // The connection drops this future when its client has gone.
    let has_gone = CancellationToken::new();
    let _connected = has_gone.clone().drop_guard();
    let change = requester::serve(has_gone, next.run(request));
    let response = shared.changes.spawn(change).await;
    response.map_err(Error::system)
}

/// Escapes the slash in the name that a container link defines, as in `/containers/parent/alias/json`: the router expects a name to be one
/// segment of the path.
fn escape_link_name(request: &mut Request) {
    let path = request.uri().path();
    let parts: Vec<&str> = path.split('/').collect();
    let name = match parts[..] {
        ["", "containers", _, "attach", "ws"] => return,
        ["", "containers", parent, alias, _] => format!("{parent}/{alias}"),
        ["", "containers", parent, alias] if request.method() == Method::DELETE => {
            format!("{parent}/{alias}")
        }
        _ => return,
    };
    let target = request.uri().to_string();
    let escaped = target.replacen(&name, &name.replace('/', "%2F"), 1);
    if let Ok(uri) = escaped.parse() {
        *request.uri_mut() = uri;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::page_not_found;
    use crate::testing::{Client, serve};
    use crate::version::ApiVersion;
    use axum::extract::Extension;
    use axum::routing::{get, post};
    use std::time::Duration;
    use tokio::sync::mpsc;

    async fn client() -> Client {
        let version = async |Extension(version): Extension<ApiVersion>| version.to_string();
        let routes = Router::new()
            .route("/what", get(version))
            .fallback(|| async { page_not_found() })
            .method_not_allowed_fallback(|| async { page_not_found() });
        serve(wrap(routes, Shared::new("Docker/1 (linux)"))).await
    }

    #[test]
    fn slash_in_a_link_name_is_escaped() {
        let escaped = |method: &str, uri: &str| {
            let request = Request::builder().method(method).uri(uri);
            let mut request = request.body(axum::body::Body::empty()).unwrap();
            escape_link_name(&mut request);
            request.uri().to_string()
        };
        for (method, uri, expected) in [
            (
                "GET",
                "/containers/app/db/json?size=1",
                "/containers/app%2Fdb/json?size=1",
            ),
            (
                "DELETE",
                "/containers/app/db?link=1",
                "/containers/app%2Fdb?link=1",
            ),
            ("POST", "/containers/app/start", "/containers/app/start"),
            (
                "GET",
                "/containers/app/attach/ws",
                "/containers/app/attach/ws",
            ),
            ("GET", "/networks/a/b/c", "/networks/a/b/c"),
        ] {
            assert_eq!(escaped(method, uri), expected);
        }
    }

    #[tokio::test]
    async fn version_is_taken_off_the_path() {
        for (path, expected) in [("/what", "1.54"), ("/v1.41/what?x=1", "1.41")] {
            let mut client = client().await;
            client
                .send(&format!("GET {path} HTTP/1.1\r\nHost: d\r\n\r\n"))
                .await;
            let head = client.head().await;
            assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
            assert!(head.contains("api-version: 1.54\r\n"), "{head}");
            assert!(head.contains("server: Docker/1 (linux)\r\n"), "{head}");
            assert_eq!(client.read(4).await, expected.as_bytes());
        }
    }

    /// Sends its text when dropped.
    struct Dropped(mpsc::Sender<&'static str>, &'static str);

    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.try_send(self.1).unwrap();
        }
    }

    #[tokio::test]
    async fn only_changes_continue_when_the_client_leaves() {
        for (method, duration, expected) in [
            ("POST", Duration::from_millis(200), "done"),
            ("GET", Duration::from_secs(120), "aborted"),
        ] {
            let (sender, mut receiver) = mpsc::channel(2);
            let work = async move || {
                let mut outcome = Dropped(sender.clone(), "aborted");
                sender.send("begun").await.unwrap();
                tokio::time::sleep(duration).await;
                outcome.1 = "done";
            };
            let routes = Router::new().route("/work", get(work.clone()).post(work));
            let mut client = serve(wrap(routes, Shared::new(""))).await;
            client
                .send(&format!("{method} /work HTTP/1.1\r\nHost: d\r\n\r\n"))
                .await;
            assert_eq!(receiver.recv().await, Some("begun"));
            drop(client);
            assert_eq!(receiver.recv().await, Some(expected));
        }
    }

    #[tokio::test]
    async fn half_closed_connection_still_gets_its_response() {
        let slow = async || {
            tokio::time::sleep(Duration::from_millis(100)).await;
            "late"
        };
        let routes = Router::new().route("/slow", get(slow));
        let mut client = serve(wrap(routes, Shared::new(""))).await;
        client.send("GET /slow HTTP/1.1\r\nHost: d\r\n\r\n").await;
        client.close_write().await;
        assert!(client.head().await.starts_with("HTTP/1.1 200 "));
        assert_eq!(client.rest().await, b"late");
    }

    #[tokio::test]
    async fn connection_stays_usable_after_a_refused_body() {
        let refuse = async || Failure(Error::invalid("no"));
        let routes = Router::new().route("/load", post(refuse));
        let mut client = serve(wrap(routes, Shared::new(""))).await;
        let body = "x".repeat(4 << 20);
        for _ in 0..2 {
            let length = body.len();
            let head =
                format!("POST /load HTTP/1.1\r\nHost: d\r\nContent-Length: {length}\r\n\r\n");
            client.send(&head).await;
            client.send(&body).await;
            let head = client.head().await;
            assert!(head.starts_with("HTTP/1.1 400 "), "{head}");
            assert_eq!(client.read(17).await, b"{\"message\":\"no\"}\n");
        }
    }

    #[tokio::test]
    async fn unknown_routes_and_versions_get_dockers_errors() {
        for (line, status, message) in [
            ("GET /v1.41/nope", "404 Not Found", "page not found"),
            ("PUT /what", "404 Not Found", "page not found"),
            (
                "GET /v1.99/what",
                "400 Bad Request",
                "client version 1.99 is too new",
            ),
        ] {
            let mut client = client().await;
            client
                .send(&format!(
                    "{line} HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n"
                ))
                .await;
            let head = client.head().await;
            assert!(
                head.starts_with(&format!("HTTP/1.1 {status}\r\n")),
                "{head}"
            );
            assert!(head.contains("ostype: linux\r\n"), "{head}");
            let body = String::from_utf8(client.rest().await).unwrap();
            assert!(
                body.starts_with(&format!("{{\"message\":\"{message}")),
                "{body}"
            );
        }
    }
}
