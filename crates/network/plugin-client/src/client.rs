//! Calls to plugins: a POST request with JSON in both directions, limited in time and size.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine_types::Error;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use retry::Backoff;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::address::Address;
use crate::discovery::PluginSpec;
use crate::wire::{self, MIME};

/// Maximum size of an answer. Those of the protocol are much smaller.
const MAX_ANSWER: usize = 1 << 20;
/// The call whose answer grows with the number of volumes.
pub(crate) const LIST_METHOD: &str = "VolumeDriver.List";
const MAX_LIST: usize = 64 << 20;
/// Time limit of a call. Until then, a failed connection is retried after 1, 2, 4 … seconds, as in Docker.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// A plugin that does not answer within this time is not just slow.
const HANGING: Duration = Duration::from_secs(8);

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    #[error("cannot reach plugin {plugin:?} at {address}: {why}")]
    Unreachable {
        plugin: String,
        address: String,
        why: String,
    },
    #[error("plugin {plugin:?} did not answer {method} within {seconds} seconds")]
    Timeout {
        plugin: String,
        method: &'static str,
        seconds: u64,
    },
    #[error("request {method} to plugin {plugin:?} failed: {why}")]
    Interrupted {
        plugin: String,
        method: &'static str,
        why: String,
    },
    /// The plugin refused with an HTTP status.
    #[error("{method}: {text}")]
    Status {
        method: &'static str,
        status: StatusCode,
        text: String,
    },
    /// The plugin refused with an error in its answer.
    #[error("remote: {0}")]
    Refused(String),
    #[error("plugin {plugin:?} gave an invalid answer to {method}: {why}")]
    InvalidAnswer {
        plugin: String,
        method: &'static str,
        why: String,
    },
}

impl CallError {
    /// Whether the plugin does not implement the method.
    pub fn is_unknown_method(&self) -> bool {
        matches!(self, Self::Status { status, .. } if *status == StatusCode::NOT_FOUND)
    }

    /// Whether the plugin has understood the call and reported an error.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Status { .. } | Self::Refused(_))
    }

    pub fn with_refusal_as(self, kind: engine_types::ErrorKind) -> Error {
        let is_refusal = self.is_refusal();
        let mut error = Error::from(self);
        if is_refusal {
            error.kind = kind;
        }
        error
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Error::system(error)
    }
}

/// Calls one plugin.
#[derive(Clone, Debug)]
pub struct Client {
    pub plugin: String,
    address: Address,
    tls: Option<Arc<ClientConfig>>,
    pub timeout: Duration,
    hangs: Arc<AtomicBool>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Client {
    pub fn new(plugin: &str, spec: &PluginSpec, timeout: Duration) -> Result<Self, String> {
        let tls = match spec.address {
            Address::Tcp { tls: true, .. } => Some(spec.tls.client()?),
            _ => None,
        };
        Ok(Self {
            plugin: plugin.to_string(),
            address: spec.address.clone(),
            tls,
            timeout,
            hangs: Arc::default(),
        })
    }

    /// Whether the plugin has let a call wait for a long time in vain, and has answered none since.
    pub fn hangs(&self) -> bool {
        self.hangs.load(Ordering::Relaxed)
    }

    /// Like [`Client::call`], but ends at `end` at the latest.
    pub async fn call_until<T: DeserializeOwned>(
        &self,
        end: Instant,
        method: &'static str,
        request: &impl Serialize,
    ) -> Result<T, CallError> {
        let limit = end
            .saturating_duration_since(Instant::now())
            .min(self.timeout);
        let end = Instant::now() + limit;
        let timed_out = |_| CallError::Timeout {
            plugin: self.plugin.clone(),
            method,
            seconds: (limit + Duration::from_millis(500)).as_secs(),
        };
        let mut body = serde_json::to_vec(request).map_err(|e| self.invalid_answer(method, &e))?;
        // A request without arguments has an empty body.
        if body == b"null" {
            body.clear();
        }
        let called = tokio::time::timeout_at(end.into(), self.send(end, method, body.into()));
        let called = called.await;
        if called.is_ok() || limit >= HANGING {
            self.hangs.store(called.is_err(), Ordering::Relaxed);
        }
        let answer = called.map_err(timed_out)??;
        wire::parse_answer(&answer).map_err(|error| match error {
            wire::AnswerError::Refused(text) => CallError::Refused(text),
            wire::AnswerError::Invalid(why) => self.invalid_answer(method, &why),
        })
    }

    pub async fn call<T: DeserializeOwned>(
        &self,
        method: &'static str,
        request: &impl Serialize,
    ) -> Result<T, CallError> {
        self.call_until(Instant::now() + self.timeout, method, request)
            .await
    }

    pub fn invalid_answer(&self, method: &'static str, why: &dyn ToString) -> CallError {
        CallError::InvalidAnswer {
            plugin: self.plugin.clone(),
            method,
            why: wire::readable(&why.to_string()),
        }
    }

    /// Returns the common deadline for several calls that start now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Connects, if necessary with retries, and sends the request once. It is never repeated: if the connection breaks, the
    /// plugin may already have acted on it.
    async fn send(
        &self,
        end: Instant,
        method: &'static str,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        let mut backoff = Backoff::new(Duration::from_secs(1), DEFAULT_TIMEOUT);
        let stream = loop {
            let pause = backoff.exact_pause();
            match self.connect().await {
                Ok(stream) => break stream,
                Err(error) if Instant::now() + pause >= end => {
                    return Err(CallError::Unreachable {
                        plugin: self.plugin.clone(),
                        address: self.address.to_string(),
                        why: go_style(&error),
                    });
                }
                Err(error) => {
                    tracing::info!(plugin = self.plugin, %error, "cannot reach the plugin: trying again in {pause:?}");
                    tokio::time::sleep(pause).await;
                }
            }
        };
        let interrupted = |why: &dyn std::error::Error| CallError::Interrupted {
            plugin: self.plugin.clone(),
            method,
            why: why.to_string(),
        };
        let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
            .max_buf_size(64 << 10)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|e| interrupted(&e))?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = Request::post(format!("/{method}"))
            .header(HOST, "plugin")
            .header(ACCEPT, MIME)
            .header(CONTENT_TYPE, MIME)
            .body(Full::new(body))
            .map_err(|e| interrupted(&e))?;
        let answer = sender
            .send_request(request)
            .await
            .map_err(|e| interrupted(&e))?;
        let status = answer.status();
        let limit = if method == LIST_METHOD {
            MAX_LIST
        } else {
            MAX_ANSWER
        };
        let body = Limited::new(answer.into_body(), limit);
        let body = body.collect().await.map_err(|e| {
            self.invalid_answer(
                method,
                &format!(
                    "the answer cannot be read, or is longer than {} MiB: {e}",
                    limit >> 20
                ),
            )
        })?;
        drop(connection);
        let body = body.to_bytes();
        match status {
            StatusCode::OK => Ok(body),
            status => Err(CallError::Status {
                method,
                status,
                text: wire::error_message(&body),
            }),
        }
    }

    /// Whether somebody listens at the plugin's address.
    pub async fn is_reachable(&self) -> bool {
        self.connect().await.is_ok()
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        Ok(match &self.address {
            Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
            Address::Tcp { host, port, .. } => {
                let stream = TcpStream::connect((host.as_str(), *port)).await?;
                match &self.tls {
                    None => Box::new(stream),
                    Some(tls) => {
                        let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
                        let connector = TlsConnector::from(tls.clone());
                        Box::new(connector.connect(name, stream).await?)
                    }
                }
            }
        })
    }
}

/// Formats an error as Go does: `connection refused` instead of `Connection refused (os error 111)`.
fn go_style(error: &io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error")
        .map_or(text.as_str(), |(text, _)| text)
        .to_lowercase()
}
