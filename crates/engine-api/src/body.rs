//! Request and response bodies: JSON, tar archives, and streams of JSON lines.

use axum::body::Body;
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use engine_types::Error;
use futures_util::{Stream, StreamExt};
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::reply::{Failure, Reply};

/// Far more than any client sends: the largest requests create secrets, of up to 500 kB.
pub const MAX_JSON_SIZE: usize = 4 << 20;

/// Larger bodies are parsed one at a time: a parsed list takes fifty times the memory of its text.
const LARGE_JSON_SIZE: usize = 64 << 10;
static LARGE_JSON: Semaphore = Semaphore::const_new(1);

/// Extracts a JSON body. As in Docker, an empty body is the zero value.
pub struct Json<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Default> FromRequest<S> for Json<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, _: &S) -> Result<Self, Failure> {
        Ok(Self(read_json(request).await?))
    }
}

pub async fn read_json<T: DeserializeOwned + Default>(request: Request) -> Result<T, Error> {
    read(request, engine_types::from_request).await
}

/// Like [`read_json`], for a manager's message, whose lists grow with the swarm.
pub async fn read_message<T: DeserializeOwned + Default>(request: Request) -> Result<T, Error> {
    read(request, engine_types::from_json).await
}

async fn read<T: Default>(
    request: Request,
    parse: fn(&[u8]) -> Result<T, Error>,
) -> Result<T, Error> {
    let headers = request.headers().clone();
    let body = axum::body::to_bytes(request.into_body(), MAX_JSON_SIZE)
        .await
        .map_err(|e| {
            let limit = MAX_JSON_SIZE >> 20;
            Error::invalid(format!(
                "reading the request body of at most {limit} MiB: {e}"
            ))
        })?;
    if body.is_empty() {
        return Ok(T::default());
    }
    if !is_json(&headers) {
        return Err(Error::invalid(format!(
            "unsupported Content-Type header ({}): must be 'application/json'",
            content_type(&headers)
        )));
    }
    let _turn = match body.len() > LARGE_JSON_SIZE {
        true => LARGE_JSON.acquire().await.ok(),
        false => None,
    };
    parse(&body)
}

/// Whether the body is JSON. No handler takes any other body for JSON.
pub fn is_json(headers: &HeaderMap) -> bool {
    let media_type = content_type(headers).split(';').next().unwrap_or_default();
    media_type.trim().eq_ignore_ascii_case("application/json")
}

fn content_type(headers: &HeaderMap) -> &str {
    let value = headers.get(header::CONTENT_TYPE);
    value.map_or("", |value| value.to_str().unwrap_or(""))
}

/// Chunks of a request body are joined up to this size.
const BATCH: usize = 256 << 10;

/// Streams a request body. The client is slowed down to the speed at which the chunks are consumed.
pub fn chunks(body: Body) -> engine::Chunks {
    let (sender, receiver) = mpsc::channel(4);
    boxed::spawn(async move {
        let mut stream = body.into_data_stream();
        // What arrives while the consumer is busy becomes one chunk, which saves both sides many wake-ups.
        let mut batch = Vec::new();
        let error = loop {
            tokio::select! {
                biased;
                room = sender.reserve(), if !batch.is_empty() => match room {
                    Ok(room) => room.send(Ok(join(std::mem::take(&mut batch)))),
                    Err(_) => return,
                },
                chunk = stream.next(), if batch.iter().map(Bytes::len).sum::<usize>() < BATCH && batch.len() < 256 => match chunk {
                    Some(Ok(chunk)) => batch.push(chunk),
                    Some(Err(error)) => break Some(Error::invalid(format!("reading the request body: {error}"))),
                    None => break None,
                },
            }
        };
        for last in [Ok(join(batch))].into_iter().chain(error.map(Err)) {
            let _ = sender.send(last).await;
        }
    });
    receiver
}

fn join(mut chunks: Vec<Bytes>) -> Bytes {
    if chunks.len() == 1 {
        return chunks.remove(0);
    }
    chunks.concat().into()
}

/// Sends a tar archive. If that fails half way, all that is left is to cut the connection.
pub fn tar(chunks: engine::Chunks) -> Response {
    let content_type = (header::CONTENT_TYPE, "application/x-tar");
    let body = Body::from_stream(ReceiverStream::new(chunks));
    ([content_type], body).into_response()
}

/// Sends progress messages. An error before the first message fails the request; a later one is sent as a message.
pub async fn progress(mut lines: engine::Progress) -> Reply {
    match lines.recv().await {
        Some(Err(error)) => Err(error.into()),
        first => Ok(message_lines(first, lines)),
    }
}

/// Sends progress messages, and an error as the last of them, even if it is the only one.
pub async fn messages(mut lines: engine::Progress) -> Response {
    // Some clients only wait for the headers, and take the work for done then.
    message_lines(lines.recv().await, lines)
}

fn message_lines(
    first: Option<Result<serde_json::Value, Error>>,
    others: engine::Progress,
) -> Response {
    let lines = futures_util::stream::iter(first).chain(ReceiverStream::new(others));
    json_lines(lines.map(|line| match line {
        Ok(line) => line,
        Err(e) => serde_json::json!({"errorDetail": {"message": e.message}, "error": e.message}),
    }))
}

/// Streams JSON values, each flushed at once. The headers are sent before the first value.
pub fn json_lines(values: impl Stream<Item = serde_json::Value> + Send + 'static) -> Response {
    let content_type = (header::CONTENT_TYPE, "application/json");
    let lines = values.map(|value| Ok::<_, std::convert::Infallible>(format!("{value}\r\n")));
    ([content_type], Body::from_stream(lines)).into_response()
}

/// Streams bytes. The headers are sent before the first chunk.
pub fn bytes(
    content_type: &'static str,
    chunks: impl Stream<Item = Bytes> + Send + 'static,
) -> Response {
    let body = Body::from_stream(chunks.map(Ok::<_, std::convert::Infallible>));
    ([(header::CONTENT_TYPE, content_type)], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::middleware::{Shared, wrap};
    use crate::testing::serve;
    use axum::Router;
    use axum::http::StatusCode;
    use axum::routing::get;
    use futures_util::FutureExt as _;
    use serde_json::{Value, json};

    async fn read(content_type: &str, body: Vec<u8>) -> Result<Value, String> {
        let mut request = Request::builder();
        if !content_type.is_empty() {
            request = request.header("content-type", content_type);
        }
        read_json(request.body(Body::from(body)).unwrap())
            .await
            .map_err(|e| e.message)
    }

    #[tokio::test]
    async fn no_headers_before_the_first_message() {
        let (send, receive) = mpsc::channel(1);
        let mut response = Box::pin(messages(receive));
        assert!((&mut response).now_or_never().is_none());
        send.send(Ok(json!({"stream": "Loaded image: a"})))
            .await
            .unwrap();
        assert_eq!(response.await.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn parses_json_like_docker() {
        assert_eq!(read("", vec![]).await, Ok(Value::Null));
        let body = || br#"{"a":1}"#.to_vec();
        assert_eq!(
            read("application/json; charset=utf-8", body()).await,
            Ok(json!({"a": 1}))
        );
        assert_eq!(
            read("text/plain", body()).await.unwrap_err(),
            "unsupported Content-Type header (text/plain): must be 'application/json'"
        );
        let error = read("application/json", b"{".to_vec()).await.unwrap_err();
        assert!(error.starts_with("invalid JSON: unexpected EOF"), "{error}");
        let error = read("application/json", b"{} {}".to_vec())
            .await
            .unwrap_err();
        assert!(
            error.starts_with("unexpected content after JSON"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn limits_the_size_of_json() {
        let huge = vec![b' '; MAX_JSON_SIZE + 1];
        let error = read("application/json", huge).await.unwrap_err();
        assert!(error.starts_with("reading the request body"), "{error}");
    }

    #[tokio::test]
    async fn error_after_the_first_message_is_sent_as_a_message() {
        let (sender, receiver) = mpsc::channel(4);
        sender.send(Ok(json!({"status": "Pulling"}))).await.unwrap();
        sender.send(Err(Error::system("lost"))).await.unwrap();
        drop(sender);
        let response = progress(receiver).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let body = axum::body::to_bytes(response.into_body(), 1024)
            .await
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&body),
            "{\"status\":\"Pulling\"}\r\n{\"error\":\"lost\",\"errorDetail\":{\"message\":\"lost\"}}\r\n"
        );
    }

    #[tokio::test]
    async fn error_before_the_first_message_fails_the_request() {
        let (sender, receiver) = mpsc::channel(1);
        sender
            .send(Err(Error::not_found("no such image")))
            .await
            .unwrap();
        assert_eq!(
            progress(receiver).await.unwrap_err().0,
            Error::not_found("no such image")
        );
    }

    #[tokio::test]
    async fn streams_the_whole_request_body() {
        let mut received = chunks(Body::from("a tar"));
        let mut all = Vec::new();
        while let Some(chunk) = received.recv().await {
            all.extend_from_slice(&chunk.unwrap());
        }
        assert_eq!(all, b"a tar");
    }

    #[tokio::test]
    async fn sends_each_line_at_once() {
        let (sender, receiver) = mpsc::channel(4);
        let receiver = std::sync::Arc::new(parking_lot::Mutex::new(Some(receiver)));
        let events = async move || {
            let receiver = receiver.lock().take().unwrap();
            json_lines(ReceiverStream::new(receiver))
        };
        let routes = Router::new().route("/events", get(events));
        let mut client = serve(wrap(routes, Shared::new(""))).await;
        client.send("GET /events HTTP/1.1\r\nHost: d\r\n\r\n").await;
        let head = client.head().await;
        assert!(
            head.contains("content-type: application/json\r\n"),
            "{head}"
        );
        for n in [1, 2] {
            sender.send(json!({ "n": n })).await.unwrap();
            let chunk = format!("9\r\n{{\"n\":{n}}}\r\n\r\n");
            assert_eq!(client.read(chunk.len()).await, chunk.as_bytes());
        }
    }
}
