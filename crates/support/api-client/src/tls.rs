//! TLS to a daemon, with the docker CLI's variables and files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::context::{self, config_dir, variable};

/// Returns the folder with the certificates for a daemon, if it is to be reached by TLS.
pub(crate) fn certificates_for(host: &str) -> Option<PathBuf> {
    if variable("DOCKER_TLS_VERIFY").is_some() {
        return Some(certificate_dir());
    }
    let context = context::current().ok()??;
    context.certificates.filter(|_| context.host == host)
}

/// Returns Docker's directory for certificates.
pub fn certificate_dir() -> PathBuf {
    variable("DOCKER_CERT_PATH").unwrap_or_else(config_dir)
}

pub(crate) async fn handshake(
    address: &str,
    tcp: TcpStream,
    dir: &Path,
) -> Result<TlsStream<TcpStream>> {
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
