//! TLS to a daemon, with the docker CLI's variables and files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::context::{FOLLOWED, config_dir, variable};

/// Returns the folder with the certificates for the daemon, if it is to be reached by TLS.
pub(crate) fn certificates() -> Option<PathBuf> {
    if let Some(context) = FOLLOWED.get() {
        return context.certificates.clone();
    }
    variable("DOCKER_TLS_VERIFY").map(|_| certificate_dir())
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
    let certificate = dir.join("cert.pem");
    let key = dir.join("key.pem");
    let has_own = certificate.exists() || key.exists();
    let config = trust::client(&servers, has_own.then_some((&certificate, &key)));
    let connector = TlsConnector::from(Arc::new(config.map_err(anyhow::Error::msg)?));
    let (name, _) = host_port::split(address)?;
    let stream = connector.connect(name.to_owned().try_into()?, tcp).await;
    stream.with_context(|| format!("the TLS handshake with {address} failed"))
}
