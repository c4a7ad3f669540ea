//! Asks one manager for images, on a connection of its own, so that no heartbeat waits for a layer.

use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper::body::Bytes;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::ca::{Identity, MANAGER};
use crate::tls::dial;

pub(crate) const PATH: &str = "/pontoon.Images";

/// A configuration file has up to 16 MiB, and grows when it is quoted.
const MAX_DESCRIPTION: usize = 33 << 20;
/// How long a manager may send nothing.
const IDLE: Duration = Duration::from_secs(20);
/// A manager that sends too many layers already is asked again, for up to an hour.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
const BUSY_ATTEMPTS: usize = 3600;

#[derive(Clone)]
pub struct Client(Channel);

impl Client {
    /// Connects to the manager at `addr`, by the first route that answers.
    pub async fn connect(
        identity: &Identity,
        addr: &str,
        routes: Vec<dial::Route>,
    ) -> Result<Self, Status> {
        let tls = identity.live.get().client.clone();
        let (_, tcp) = dial::race(routes).await?;
        let io = dial::within_deadline(addr, dial::handshake(tcp, tls, MANAGER)).await?;
        Ok(Self(dial::channel(addr, io, None).await?))
    }

    /// Fails with `NotFound` if the manager lacks the image, or serves no images.
    pub async fn describe(&self, id: &str) -> Result<Bytes, Status> {
        let body = Limited::new(self.call(id).await?, MAX_DESCRIPTION);
        let body = timeout(IDLE, body.collect()).await.map_err(|_| silent())?;
        Ok(body.map_err(Status::from_error)?.to_bytes())
    }

    /// Asks for the layer when the stream is first polled.
    pub fn layer(&self, id: &str, diff_id: &str) -> BoxStream<'static, Result<Bytes, Status>> {
        let body = self.clone().call_when_free(format!("{id}/{diff_id}"));
        let chunks = stream::once(body)
            .map_ok(Body::into_data_stream)
            .map_ok(|chunks| {
                tokio_stream::StreamExt::timeout(chunks, IDLE)
                    .map(|chunk| chunk.map_err(|_| silent())?)
            });
        chunks.try_flatten().boxed()
    }

    async fn call_when_free(self, path: String) -> Result<Body, Status> {
        for _ in 1..BUSY_ATTEMPTS {
            match self.call(&path).await {
                Err(status) if status.code() == Code::ResourceExhausted => {}
                answer => return answer,
            }
            sleep(retry::jittered(BUSY_PAUSE)).await;
        }
        self.call(&path).await
    }

    async fn call(&self, path: &str) -> Result<Body, Status> {
        let request = Request::post(format!("{PATH}/{path}"))
            // With this header, Docker's managers answer as to any unknown call.
            .header("content-type", "application/grpc")
            .body(Body::empty())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let response = timeout(IDLE, self.0.clone().oneshot(request)).await;
        let response = response.map_err(|_| silent())?;
        let response = response.map_err(|error| Status::unavailable(error.to_string()))?;
        match Status::from_header_map(response.headers()) {
            None if response.status().is_success() => Ok(response.into_body()),
            Some(status) if status.code() != Code::Unimplemented => Err(status),
            _ => Err(Status::not_found("the manager serves no images")),
        }
    }
}

fn silent() -> Status {
    Status::deadline_exceeded("the manager has stopped sending")
}
