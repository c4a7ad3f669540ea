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

/// Asks a manager for what it has to ask all nodes. Returns `None` if its release does not know the request.
pub async fn survey<T: DeserializeOwned>(host: &str, path: &str) -> Result<Option<T>> {
    match api_client::ask(host, "GET", path, Duration::from_secs(6)).await {
        Err(error) if error.is::<api_client::NoRoute>() => Ok(None),
        answer => Ok(Some(serde_json::from_slice(&answer?)?)),
    }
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
