//! Describes requests and responses to authorization plugins.
//!
//! As in Docker, plugins read bodies that are JSON, except those with passwords (`/auth`). They do not see streams, whose response
//! is checked before its first byte.

use std::collections::BTreeMap;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use axum::response::Response;
use engine_types::{Base64, Error, Result};
use pem::{EncodeConfig, LineEnding, Pem};
use plugin_client::Exchange;

use crate::body::{MAX_JSON_SIZE, is_json};
use crate::client;

/// Longer responses are not shown to plugins.
const MAX_RESPONSE: u64 = 64 << 10;
/// Headers with credentials.
const SECRET: [&str; 3] = ["authorization", "x-registry-config", "x-registry-auth"];

/// Reads the body of a JSON request, which is put back.
pub async fn describe_request(request: Request) -> Result<(Request, Exchange)> {
    let (parts, mut body) = request.into_parts();
    let mut exchange = Exchange {
        request_method: parts.method.to_string(),
        request_uri: parts
            .uri
            .path_and_query()
            .map_or_default(ToString::to_string),
        request_headers: headers(&parts.headers),
        ..Exchange::default()
    };
    let certificates = client::certificates(&parts.extensions).unwrap_or_default();
    // A client on a Unix socket has none, and must not count as authenticated.
    if !certificates.is_empty() {
        exchange.user = client::user(&parts.extensions).unwrap_or_default();
        exchange.authentication = "TLS";
        exchange.request_peer_certificates = certificates.iter().map(|c| pem(c)).collect();
    }
    if is_json(&parts.headers) {
        let bytes = to_bytes(body, MAX_JSON_SIZE).await;
        let bytes = bytes.map_err(|e| Error::invalid(format!("reading the request body: {e}")))?;
        if !is_login(parts.uri.path()) {
            exchange.request_body = Some(Base64(bytes.to_vec()));
        }
        body = bytes.into();
    }
    Ok((Request::from_parts(parts, body), exchange))
}

/// Adds the response to the description of its request.
pub async fn describe_response(response: Response, exchange: &mut Exchange) -> Result<Response> {
    let (parts, mut body) = response.into_parts();
    exchange.response_status_code = Some(parts.status.as_u16());
    exchange.response_headers = headers(&parts.headers);
    let is_short = body
        .size_hint()
        .exact()
        .is_some_and(|size| size <= MAX_RESPONSE);
    if is_short && is_json(&parts.headers) && !is_login(&exchange.request_uri) {
        let bytes = to_bytes(body, MAX_RESPONSE as usize)
            .await
            .map_err(Error::system)?;
        exchange.response_body = Some(Base64(bytes.to_vec()));
        body = Body::from(bytes);
    }
    Ok(Response::from_parts(parts, body))
}

/// Whether the request has a password: `/auth`, with or without a version.
fn is_login(uri: &str) -> bool {
    let path = uri.split('?').next().unwrap_or_default();
    let path = path
        .strip_prefix("/v")
        .and_then(|p| p.split_once('/'))
        .map_or(path, |(_, p)| p);
    path.trim_start_matches('/') == "auth"
}

/// Returns the headers with Go's spelling of their names, on which plugins rely.
fn headers(headers: &HeaderMap) -> BTreeMap<String, String> {
    let shown = headers
        .iter()
        .filter(|(name, _)| !SECRET.contains(&name.as_str()) && *name != header::HOST);
    let text = |value: &header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    shown
        .map(|(name, value)| (go_name(name.as_str()), text(value)))
        .collect()
}

/// `content-type` becomes `Content-Type`.
fn go_name(name: &str) -> String {
    let words = name.split('-').map(|word| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_ascii_uppercase() + rest
    });
    words.collect::<Vec<_>>().join("-")
}

fn pem(certificate: &[u8]) -> Base64 {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    let pem = Pem::new("CERTIFICATE", certificate);
    Base64(pem::encode_config(&pem, config).into_bytes())
}
