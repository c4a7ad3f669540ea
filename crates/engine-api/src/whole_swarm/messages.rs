//! Builds requests for nodes, and reads their answers, whose shape cannot be trusted.

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::response::Response;
use encodings::percent;
use serde_json::Value;
use tower::ServiceExt as _;

use crate::version::ApiVersion;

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
    list.map_or_default(Vec::as_mut_slice)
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
