//! Builds requests for nodes, and reads their answers, whose shape cannot be trusted.

use std::future::ready;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, Uri, header};
use axum::response::Response;
use encodings::percent;
use engine_types::{Error, Filters, Result};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use serde_json::{Value, json};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;
use tower::ServiceExt as _;

use crate::version::ApiVersion;

const MAX_LINE: usize = 1 << 20;

/// The routes of this node's usual socket.
#[derive(Clone)]
pub struct Local(pub Router);

impl Local {
    pub async fn answer(self, request: Request) -> Response {
        let (mut parts, body) = request.into_parts();
        // A second router would add its path parameters to those of the first.
        if parts
            .extensions
            .get::<axum::extract::MatchedPath>()
            .is_some()
        {
            let version = parts.extensions.remove::<ApiVersion>();
            parts.extensions.clear();
            parts
                .extensions
                .insert(version.unwrap_or(crate::version::MAX_VERSION));
        }
        let Ok(response) = self.0.oneshot(Request::from_parts(parts, body)).await;
        response
    }
}

/// Returns the client's path and query.
pub fn target(uri: &Uri) -> String {
    with_query(uri.path(), uri)
}

/// Returns `path` with the client's query.
pub fn with_query(path: &str, uri: &Uri) -> String {
    match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    }
}

/// Returns the client's query with another value for `key`.
pub fn replace_parameter(uri: &Uri, key: &str, value: &str) -> String {
    let own = format!("{key}={}", percent::encode(value));
    let pairs = uri.query().unwrap_or_default().split_terminator('&');
    let others = pairs.filter(|pair| pair.split('=').next() != Some(key));
    Vec::from_iter([own.as_str()].into_iter().chain(others)).join("&")
}

pub fn filters_parameter(filters: &Filters) -> String {
    format!("filters={}", percent::encode(&json!(filters.0).to_string()))
}

pub fn post_json(body: &impl Serialize) -> Result<Request> {
    let mut request = Request::new(Body::from(
        engine_types::to_json_verbatim(body).map_err(Error::system)?,
    ));
    *request.method_mut() = Method::POST;
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(request)
}

/// Reads JSON lines until the body ends or is faulty.
pub fn lines(response: Response) -> BoxStream<'static, Value> {
    let chunks = response.into_body().into_data_stream();
    let reader = StreamReader::new(chunks.map_err(std::io::Error::other));
    FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_LINE))
        .map(|line| serde_json::from_str::<Value>(&line.ok()?).ok())
        .take_while(|value| ready(value.is_some()))
        .filter_map(ready)
        .boxed()
}

pub fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}

/// Sets a field. Unlike an assignment, it does not panic if `object` is something else.
pub fn set(object: &mut Value, key: &str, value: impl Into<Value>) {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(key.into(), value.into());
    }
}

/// Returns the items of the list at a JSON pointer.
pub fn items<'a>(value: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    let list = value.pointer_mut(pointer).and_then(Value::as_array_mut);
    list.map(Vec::as_mut_slice).unwrap_or_default()
}

/// Adds numbers, joins lists, and does so with each field of objects.
pub fn add(total: &mut Value, part: Value) {
    match (total, part) {
        (Value::Number(total), Value::Number(part)) => {
            let part = part.as_i64().unwrap_or(0);
            *total = total.as_i64().unwrap_or(0).saturating_add(part).into();
        }
        (Value::Array(total), Value::Array(part)) => total.extend(part),
        (Value::Object(total), Value::Object(part)) => {
            for (key, value) in part {
                add(total.entry(key).or_insert(Value::Null), value);
            }
        }
        (total @ Value::Null, part) => *total = part,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_replaced_parameter_cannot_add_another() {
        let uri = Uri::from_static("/create?name=a&names=b&name=c");
        let query = replace_parameter(&uri, "name", "x&force=1");
        assert_eq!(query, "name=x%26force%3D1&names=b");
    }

    #[test]
    fn totals_add_numbers_and_join_lists() {
        let mut total = Value::Null;
        add(&mut total, json!({"Deleted": ["a"], "Bytes": 2}));
        add(&mut total, json!({"Deleted": null, "Bytes": 0}));
        add(&mut total, json!({"Deleted": ["b"], "Bytes": 3}));
        assert_eq!(total, json!({"Deleted": ["a", "b"], "Bytes": 5}));
    }
}
