//! gRPC on a connection that exists already, with messages as bytes: most calls are passed on unread.

use std::convert::Infallible;

use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

/// BuildKit's own limit.
const MESSAGE_LIMIT: usize = 16 << 20;
/// Headers carry a `.dockerignore`, and trailers an error with its Dockerfile.
const HEADERS_LIMIT: u32 = 4 << 20;
/// Calls on one connection.
const CALLS: u32 = 1024;
/// Bytes in flight for one call. A connection has room for many, so that a stalled call stalls no other.
const WINDOW: u32 = 1 << 20;

pub type Request = hyper::Request<Incoming>;
pub type Response = hyper::Response<Body>;
pub type Messages = BoxStream<'static, Result<Bytes, Status>>;

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// Answers calls until the connection ends.
pub async fn serve(
    io: Box<dyn Io>,
    answer: impl Fn(Request) -> BoxFuture<'static, Response> + Send + 'static,
) {
    let service =
        hyper::service::service_fn(move |request| answer(request).map(Ok::<_, Infallible>));
    let served = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .max_header_list_size(HEADERS_LIMIT)
        .max_concurrent_streams(CALLS)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(64 * WINDOW)
        .serve_connection(TokioIo::new(io), service);
    if let Err(error) = served.await {
        tracing::debug!(%error, "connection of a build ended");
    }
}

/// Answers one call of any kind: a unary one is a stream of one message.
pub async fn answer<F>(
    request: Request,
    handler: impl FnOnce(Streaming<Bytes>) -> F + Send,
) -> Response
where
    F: Future<Output = Result<Messages, Status>> + Send,
{
    let mut handler = Some(handler);
    let service = tower::service_fn(move |request: tonic::Request<Streaming<Bytes>>| {
        let answer = handler.take().map(|handler| handler(request.into_inner()));
        async {
            let answer = answer.ok_or_else(|| Status::internal("answered twice"))?;
            answer.await.map(tonic::Response::new)
        }
    });
    let mut server = tonic::server::Grpc::new(Raw).max_decoding_message_size(MESSAGE_LIMIT);
    server.streaming(service, request).await
}

#[derive(Clone)]
pub struct Client(SendRequest<Body>);

impl Client {
    /// Returns a client, and the future that drives its connection until that ends.
    pub async fn new(io: Box<dyn Io>) -> hyper::Result<(Self, BoxFuture<'static, ()>)> {
        let (sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
            .max_header_list_size(HEADERS_LIMIT)
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(64 * WINDOW)
            .handshake(TokioIo::new(io))
            .await?;
        Ok((Self(sender), connection.map(drop).boxed()))
    }

    pub async fn forward(mut self, request: Request) -> Response {
        match self.0.send_request(request.map(Body::new)).await {
            Ok(response) => response.map(Body::new),
            Err(error) => {
                Status::unavailable(format!("the other side of the build has gone: {error}"))
                    .into_http()
            }
        }
    }

    pub async fn call(
        &self,
        path: &'static str,
        headers: HeaderMap,
        messages: BoxStream<'static, Bytes>,
    ) -> Result<Streaming<Bytes>, Status> {
        let mut sender = self.0.clone();
        let service = tower::service_fn(move |request| sender.send_request(request).boxed());
        let client =
            tonic::client::Grpc::with_origin(service, Uri::from_static("http://localhost"));
        let mut request = tonic::Request::new(messages);
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        let mut client = client.max_decoding_message_size(MESSAGE_LIMIT);
        let response = client
            .streaming(request, PathAndQuery::from_static(path), Raw)
            .boxed();
        Ok(response.await?.into_inner())
    }
}

pub fn encode(message: impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, Status> {
    T::decode(bytes).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// A message without the fields that `drops` chooses by their tag and bytes.
pub fn without(mut message: &[u8], drops: impl Fn(u32, &[u8]) -> bool) -> Result<Vec<u8>, Status> {
    let invalid = |error: prost::DecodeError| Status::invalid_argument(error.to_string());
    let mut kept = Vec::new();
    while !message.is_empty() {
        let start = message;
        let (tag, kind) = decode_key(&mut message).map_err(invalid)?;
        skip_field(kind, tag, &mut message, DecodeContext::default()).map_err(invalid)?;
        let field = &start[..start.len() - message.len()];
        if !drops(tag, field) {
            kept.extend(field);
        }
    }
    Ok(kept)
}

/// A stream of one message.
pub fn only<T: Send + 'static>(message: T) -> BoxStream<'static, T> {
    stream::iter([message]).boxed()
}

/// The next message, which must be there.
pub async fn next(
    messages: &mut (impl Stream<Item = Result<Bytes, Status>> + Unpin),
) -> Result<Bytes, Status> {
    let message = messages.next().await;
    message.unwrap_or_else(|| Err(Status::aborted("a message is missing")))
}

pub fn status(error: engine_types::Error) -> Status {
    Status::unknown(error.message)
}

/// Leaves messages as they are.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
