//! Calls to plugins: a POST request with JSON in both directions, limited in time and size.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine_types::Error;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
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
use tokio::sync::SemaphorePermit;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::address::Address;
use crate::discovery::PluginSpec;
use crate::requester::{Gone, unless_gone};
use crate::share::{Effect, LIST_METHOD, Share};
use crate::wire::{self, AnswerError, MIME};

/// Maximum size of an answer. Those of the protocol are much smaller.
const MAX_ANSWER: usize = 1 << 20;
/// Maximum size of a list of volumes: about 500,000 with their mount points.
const MAX_LIST: usize = 64 << 20;
/// Time limit of a call. Until then, a failed connection is retried after 1, 2, 4 … seconds, as in Docker.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// A plugin that does not answer within this time is not just slow.
const HANGING: Duration = Duration::from_secs(8);
/// Time limit of searches, lists and clean-ups for a plugin that [hangs](Client::hangs).
pub const WHILE_HANGING: Duration = Duration::from_secs(1);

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
    /// The call has not been sent.
    #[error("plugin {plugin:?} has not answered {open} earlier calls, so {method} was not sent")]
    Busy {
        plugin: String,
        method: &'static str,
        open: usize,
    },
    #[error(transparent)]
    Gone(#[from] Gone),
    #[error(
        "the answer of plugin {plugin:?} to {method} is longer than the limit of {mebibytes} MiB"
    )]
    TooLong {
        plugin: String,
        method: &'static str,
        mebibytes: usize,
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

    /// Whether the plugin may have done what it was asked to, although the call has failed.
    pub fn may_have_acted(&self) -> bool {
        matches!(
            self,
            Self::InvalidAnswer { .. }
                | Self::Timeout { .. }
                | Self::TooLong { .. }
                | Self::Interrupted { .. }
        )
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
    /// Grows with each activation of a plugin.
    pub activation: u64,
    hangs: Arc<AtomicBool>,
    share: Arc<Share>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Client {
    pub fn new(plugin: &str, spec: &PluginSpec, timeout: Duration) -> Result<Self, String> {
        static ACTIVATIONS: AtomicU64 = AtomicU64::new(1);
        let tls = match spec.address {
            Address::Tcp { tls: true, .. } => Some(spec.tls.client()?),
            _ => None,
        };
        Ok(Self {
            plugin: plugin.to_string(),
            address: spec.address.clone(),
            tls,
            timeout,
            activation: ACTIVATIONS.fetch_add(1, Ordering::Relaxed),
            hangs: Arc::default(),
            share: Arc::new(Share::new()),
        })
    }

    /// Whether the plugin has let a call wait for a long time in vain, and has answered none since.
    pub fn hangs(&self) -> bool {
        self.hangs.load(Ordering::Relaxed)
    }

    /// Like [`Client::call`], but ends at `end` at the latest.
    pub async fn call_until<T: DeserializeOwned + Send + 'static>(
        &self,
        end: Instant,
        method: &'static str,
        request: &impl Serialize,
    ) -> Result<T, CallError> {
        let _turn = self.turn(end.min(self.deadline()), method).await?;
        self.exchange(end, method, request).await
    }

    /// The time limit applies to the wait for a turn and then to the call, so that none is sent with too little time to finish.
    pub async fn call<T: DeserializeOwned + Send + 'static>(
        &self,
        method: &'static str,
        request: &impl Serialize,
    ) -> Result<T, CallError> {
        let _turn = self.turn(self.deadline(), method).await?;
        self.exchange(self.deadline(), method, request).await
    }

    async fn turn(
        &self,
        end: Instant,
        method: &'static str,
    ) -> Result<SemaphorePermit<'_>, CallError> {
        let (turns, open) = self.share.turns(Effect::of(method));
        let wait = tokio::time::timeout_at(end.into(), turns.acquire());
        match before_sending(method, wait).await? {
            Ok(Ok(turn)) => Ok(turn),
            _ => Err(CallError::Busy {
                plugin: self.plugin.clone(),
                method,
                open,
            }),
        }
    }

    async fn exchange<T: DeserializeOwned + Send + 'static>(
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
        if let Ok(Err(CallError::Gone(gone))) = called {
            return Err(gone.into());
        }
        if called.is_ok() || limit >= HANGING {
            self.hangs.store(called.is_err(), Ordering::Relaxed);
        }
        let answer = called.map_err(timed_out)??;
        self.parse(answer).await.map_err(|error| match error {
            AnswerError::Refused(text) => CallError::Refused(text),
            AnswerError::Invalid(why) => self.invalid_answer(method, &why),
        })
    }

    async fn parse<T: DeserializeOwned + Send + 'static>(
        &self,
        answer: Bytes,
    ) -> Result<T, AnswerError> {
        if answer.len() <= MAX_ANSWER {
            return wire::parse_answer(&answer);
        }
        // A long list would keep one of the runtime's few threads for seconds.
        let _one_at_a_time = self.share.parsing.lock().await;
        let parsed = tokio::task::spawn_blocking(move || wire::parse_answer(&answer)).await;
        parsed.map_err(|error| AnswerError::Invalid(error.to_string()))?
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
                    return Err(self.unreachable(&error));
                }
                Err(error) => {
                    tracing::info!(plugin = self.plugin, %error, "cannot reach the plugin: trying again in {pause:?}");
                    before_sending(method, tokio::time::sleep(pause)).await?;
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
        let answer = sender.send_request(request).await.map_err(|error| {
            if error.is_parse() {
                return self.invalid_answer(method, &error);
            }
            interrupted(&error)
        })?;
        let status = answer.status();
        let limit = if method == LIST_METHOD {
            MAX_LIST
        } else {
            MAX_ANSWER
        };
        let body = Limited::new(answer.into_body(), limit);
        let body = body.collect().await.map_err(|error| {
            if !error.is::<LengthLimitError>() {
                return interrupted(error.as_ref());
            }
            CallError::TooLong {
                plugin: self.plugin.clone(),
                method,
                mebibytes: limit >> 20,
            }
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

    /// Whether somebody listens at the plugin's address. That is unknown if its backlog is full, or its host is out of reach.
    pub async fn listens(&self) -> Result<bool, CallError> {
        use io::ErrorKind::{ConnectionRefused, NotFound};
        match self.connect().await {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.kind(), ConnectionRefused | NotFound) => Ok(false),
            Err(error) => Err(self.unreachable(&error)),
        }
    }

    fn unreachable(&self, error: &io::Error) -> CallError {
        CallError::Unreachable {
            plugin: self.plugin.clone(),
            address: self.address.to_string(),
            why: go_style(error),
        }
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

/// Waits for the chance to send a call. One that begins something is given up if the client has gone.
async fn before_sending<T>(method: &str, wait: impl Future<Output = T>) -> Result<T, Gone> {
    if Effect::of(method) == Effect::Begin {
        return unless_gone(wait).await;
    }
    Ok(wait.await)
}

/// Formats an error as Go does: `connection refused` instead of `Connection refused (os error 111)`.
fn go_style(error: &io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error")
        .map_or(text.as_str(), |(text, _)| text)
        .to_lowercase()
}
