//! What the clouds' APIs have in common.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::RequestBuilder;
use serde::de::DeserializeOwned;
use thiserror::Error;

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

pub(super) async fn text(request: RequestBuilder) -> Result<String, CloudError> {
    Ok(request.send().await?.error_for_status()?.text().await?)
}

pub(super) async fn json<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, CloudError> {
    let text = text(request).await?;
    serde_json::from_str(&text).map_err(|_| CloudError::Missing("valid JSON"))
}
