//! TLS to a daemon, with the docker CLI's variables and files.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

pub(crate) fn is_wanted() -> bool {
    variable("DOCKER_TLS_VERIFY").is_some()
}

/// Returns Docker's directory for certificates.
pub fn certificate_dir() -> PathBuf {
    let home = variable("HOME").unwrap_or_else(|| "/root".into());
    let given = variable("DOCKER_CERT_PATH").or_else(|| variable("DOCKER_CONFIG"));
    given.unwrap_or_else(|| home.join(".docker"))
}

pub(crate) async fn handshake(address: &str, tcp: TcpStream) -> Result<TlsStream<TcpStream>> {
    let dir = certificate_dir();
    let servers = trust::Servers::InFiles(vec![dir.join("ca.pem")]);
    let config = trust::client(
        &servers,
        Some((&dir.join("cert.pem"), &dir.join("key.pem"))),
    );
    let connector = TlsConnector::from(Arc::new(config.map_err(anyhow::Error::msg)?));
    let name = address.rsplit_once(':').map_or(address, |(name, _)| name);
    let stream = connector
        .connect(name.replace(['[', ']'], "").try_into()?, tcp)
        .await;
    stream.with_context(|| format!("the TLS handshake with {address} failed"))
}
