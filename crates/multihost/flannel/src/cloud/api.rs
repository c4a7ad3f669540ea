//! What the clouds' APIs have in common.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use reqwest::{Client, RequestBuilder, StatusCode};
use retry::Backoff;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// Longer than the clouds take for an answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// Pauses between attempts, which add up to about a minute.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LAST_PAUSE: Duration = Duration::from_secs(32);

#[derive(Debug, Error)]
pub enum CloudError {
    #[error("cannot reach the cloud's API")]
    Http(#[from] reqwest::Error),
    #[error("the cloud refused to {0}: {1}")]
    Refused(&'static str, String),
    #[error("unexpected answer of the cloud: there is no {0}")]
    Missing(&'static str),
}

/// What the cloud has to know about this host.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The network of all hosts.
    pub network: IpNet,
    /// This host's subnet.
    pub subnet: IpNet,
    /// The host's address in the cloud's network.
    pub address: IpAddr,
}

/// URLs that replace the cloud's usual ones.
#[derive(Clone, Debug, Default)]
pub(super) struct Endpoints {
    /// Tells an instance about itself.
    pub metadata: Option<String>,
    pub api: Option<String>,
}

impl Endpoints {
    /// Reads the variables that the cloud's own tools have for this.
    pub fn from_environment(metadata: &str, api: &str) -> Self {
        let value = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self {
            metadata: value(metadata),
            api: value(api),
        }
    }
}

/// For the metadata service, which answers for whoever asks: through a proxy, that would be the proxy's host.
pub(super) fn metadata_client() -> reqwest::Result<Client> {
    Client::builder().timeout(TIMEOUT).no_proxy().build()
}

/// Sends a request, and again while the cloud throttles it: all hosts of a cluster may start at once.
pub(super) async fn send(mut request: RequestBuilder) -> Result<(StatusCode, String), CloudError> {
    let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
    let mut is_last_attempt = false;
    loop {
        let again = request.try_clone();
        let answer = request.send().await?;
        let status = answer.status();
        let text = answer.text().await?;
        // EC2 and Compute Engine have other statuses for it.
        let says_so = ["RequestLimitExceeded", "Throttling", "ateLimitExceeded"]
            .iter()
            .any(|code| text.contains(code));
        let is_throttled =
            matches!(status.as_u16(), 429 | 503) || (says_so && !status.is_success());
        match again {
            Some(again) if is_throttled && !is_last_attempt => request = again,
            _ => return Ok((status, text)),
        }
        is_last_attempt = backoff.is_at_longest();
        tokio::time::sleep(backoff.pause()).await;
    }
}

pub(super) async fn text(request: RequestBuilder) -> Result<String, CloudError> {
    match send(request).await? {
        (status, text) if status.is_success() => Ok(text),
        (status, _) => Err(CloudError::Refused(
            "describe this instance",
            status.to_string(),
        )),
    }
}

pub(super) async fn json<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, CloudError> {
    let text = text(request).await?;
    serde_json::from_str(&text).map_err(|_| CloudError::Missing("valid JSON"))
}
