//! Identifies the sender of a request, for authorization plugins and the log.

use admission::Source;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue};
use engine_types::Error;
use rustls::pki_types::CertificateDer;
use swarm_node::Asker;
use swarm_node::remote::CLIENT;

use crate::connection::ClientCertificates;
use crate::reply::Failure;

/// Refuses a request that no manager has sent. Other clients could use these routes to bypass
/// authorization plugins.
pub struct FromManager;

impl<S: Send + Sync> FromRequestParts<S> for FromManager {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        match parts.extensions.get::<Asker>() {
            Some(_) => Ok(Self),
            None => Err(Error::forbidden("only a manager of the swarm may use this route").into()),
        }
    }
}

/// Returns the certificates of the manager that asks, or of the TLS client.
pub fn certificates(request: &Extensions) -> Option<&[CertificateDer<'static>]> {
    match request.get::<Asker>() {
        Some(manager) => Some(&manager.certificates),
        None => Some(&request.get::<ClientCertificates>()?.0),
    }
}

/// Returns the common name of the first of the [`certificates`].
pub fn user(request: &Extensions) -> Option<String> {
    let certificate = certificates(request)?.first()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}

/// Returns `cn=NAME`, `uid=NUMBER` or `address=ADDRESS`.
pub fn name(request: &Extensions) -> HeaderValue {
    let name = match (user(request), request.get()) {
        (Some(user), _) => format!("cn={}", user.escape_default()),
        (None, Some(Source::User(uid))) => format!("uid={uid}"),
        (None, Some(Source::Address(address))) => format!("address={address}"),
        _ => String::new(),
    };
    HeaderValue::try_from(name).unwrap_or(HeaderValue::from_static(""))
}

/// Logs a manager's request, without its query, which may hold secrets. Other clients lose the
/// header that names a manager's client.
pub fn note(request: &mut Request) {
    let Some(Asker { node_id, .. }) = request.extensions().get() else {
        request.headers_mut().remove(CLIENT);
        return;
    };
    let client = request.headers().get(CLIENT);
    let client = client.and_then(|name| name.to_str().ok());
    let path = request.uri().path();
    let method = request.method();
    let route = crate::version::split(path).map_or(path, |(_, route)| route);
    // Dashboards repeat these every second.
    let is_listing = matches!(
        route,
        "/containers/json"
            | "/images/json"
            | "/info"
            | "/networks"
            | "/volumes"
            | "/pontoon/inventory"
            | "/pontoon/paths"
            | "/pontoon/question"
    );
    if is_listing {
        tracing::debug!(manager = node_id, client, %method, path, "request from a manager");
    } else {
        tracing::info!(manager = node_id, client, %method, path, "request from a manager");
    }
}
