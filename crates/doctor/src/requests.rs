//! Asks the daemon and tries other hosts' ports, with short deadlines.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use engine_types::GoJson;
use engine_types::pontoon::Tunnel;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

/// How long another host may take to answer.
pub const PATIENCE: Duration = Duration::from_millis(1200);

pub async fn get<T: DeserializeOwned>(host: &str, path: &str) -> Result<T> {
    let reply = api_client::ask(host, "GET", path, Duration::from_secs(2)).await?;
    Ok(T::deserialize(GoJson(&serde_json::from_slice(&reply)?))?)
}

/// For what a manager has to ask all nodes. Any other daemon answers with an error, and so with the default.
pub async fn survey<T: DeserializeOwned + Default>(host: &str, path: &str) -> T {
    let answer = api_client::ask(host, "GET", path, Duration::from_secs(6)).await;
    serde_json::from_slice(&answer.unwrap_or_default()).unwrap_or_default()
}

/// Asks the daemon to probe its tunnels, which takes 1.5 s if one is blocked.
pub async fn try_tunnels(host: &str) -> Result<Vec<Tunnel>> {
    let answer = api_client::ask(host, "GET", "/pontoon/tunnels", Duration::from_secs(5)).await;
    Ok(serde_json::from_slice(
        &answer.context("the tunnels were not tried")?,
    )?)
}

pub async fn connect(to: SocketAddr) -> Result<(), String> {
    match tokio::time::timeout(PATIENCE, TcpStream::connect(to)).await {
        Ok(connected) => connected.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err("no answer".into()),
    }
}
