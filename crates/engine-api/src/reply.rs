//! Responses: JSON, Docker's status codes and its error format.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use engine_types::{Error, ErrorKind};
use serde::Serialize;

/// The result of every handler.
pub type Reply = Result<Response, Failure>;

/// An error, sent as a status code and `{"message": …}`.
#[derive(Debug)]
pub struct Failure(pub Error);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Error { kind, message } = self.0;
        match kind {
            ErrorKind::NotModified => return StatusCode::NOT_MODIFIED.into_response(),
            // Mostly requests that cannot be met (port in use, address pool exhausted), and the user sees why. Faults of the daemon
            // are logged as errors where they occur.
            ErrorKind::System => tracing::info!(%message, "request failed"),
            _ => tracing::debug!(?kind, %message, "request refused"),
        }
        // Clients print the message, which may quote a request or a plugin.
        let is_special = |c: char| c.is_control() && !c.is_ascii_whitespace();
        let message = message.replace(is_special, "\u{fffd}");
        json(status(kind), &Message { message })
    }
}

#[derive(Serialize)]
struct Message {
    message: String,
}

fn status(kind: ErrorKind) -> StatusCode {
    StatusCode::from_u16(kind as u16).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Sends JSON and a line feed, like Go's encoder.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let (status, mut text) = match serde_json::to_vec(value) {
        Ok(text) => (status, text),
        Err(error) => {
            tracing::error!(%error, "cannot encode a response as JSON");
            let text = br#"{"message":"the response could not be encoded"}"#.to_vec();
            (StatusCode::INTERNAL_SERVER_ERROR, text)
        }
    };
    text.push(b'\n');
    let content_type = HeaderValue::from_static("application/json");
    (status, [(header::CONTENT_TYPE, content_type)], text).into_response()
}

pub fn ok(value: &impl Serialize) -> Reply {
    Ok(json(StatusCode::OK, value))
}

pub fn created(value: &impl Serialize) -> Reply {
    Ok(json(StatusCode::CREATED, value))
}

pub fn no_content() -> Reply {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Status 200 without a body.
pub fn ok_empty() -> Reply {
    Ok(StatusCode::OK.into_response())
}

/// Docker's response to an unknown route or method.
pub fn page_not_found() -> Response {
    let message = "page not found".to_owned();
    json(StatusCode::NOT_FOUND, &Message { message })
}

/// What an answer lacks, such as the part of a silent node. Each warning is sent as a header.
#[derive(Default)]
pub struct Warnings(pub Vec<String>);

/// Clients limit the number and the size of headers.
const MAX_WARNINGS: usize = 20;
const MAX_WARNING_LENGTH: usize = 200;

impl Warnings {
    pub fn reply(&self, body: &impl Serialize) -> Reply {
        Ok(self.attach(ok(body)?))
    }

    pub fn attach(&self, mut response: Response) -> Response {
        for warning in self.0.iter().take(MAX_WARNINGS) {
            let warning = String::from_iter(warning.chars().take(MAX_WARNING_LENGTH));
            if let Ok(warning) = HeaderValue::try_from(warning) {
                response.headers_mut().append("pontoon-warning", warning);
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sends_errors_like_docker() {
        let response = Failure(Error::not_found("No such container: x")).into_response();
        assert_eq!(response.status(), StatusCode::NOT_FOUND);
        assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
        let body = axum::body::to_bytes(response.into_body(), 1024)
            .await
            .unwrap();
        assert_eq!(&body[..], b"{\"message\":\"No such container: x\"}\n");
    }

    /// Errors in the log are for faults of the daemon.
    #[test]
    fn logs_failed_requests_below_level_error() {
        struct Loudest(parking_lot::Mutex<Option<tracing::Level>>);
        impl tracing::Subscriber for Loudest {
            fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
                true
            }
            fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
                tracing::span::Id::from_u64(1)
            }
            fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
            fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
            fn event(&self, event: &tracing::Event<'_>) {
                *self.0.lock() = Some(*event.metadata().level());
            }
            fn enter(&self, _: &tracing::span::Id) {}
            fn exit(&self, _: &tracing::span::Id) {}
        }
        let seen = std::sync::Arc::new(Loudest(parking_lot::Mutex::default()));
        tracing::subscriber::with_default(seen.clone(), || {
            let error = Error::system("Bind for 0.0.0.0:80 failed: port is already allocated");
            Failure(error).into_response()
        });
        assert_eq!(*seen.0.lock(), Some(tracing::Level::INFO));
    }

    #[tokio::test]
    async fn not_modified_has_no_body() {
        let response = Failure(Error::not_modified("it stands still")).into_response();
        assert_eq!(response.status(), StatusCode::NOT_MODIFIED);
        let body = axum::body::to_bytes(response.into_body(), 1024)
            .await
            .unwrap();
        assert!(body.is_empty());
    }
}
