//! TLS to a daemon, with the docker CLI's variables and files.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::context::{FOLLOWED, Tls, config_dir, variable};

/// Returns how the daemon is reached by TLS, if it is.
pub(crate) fn settings() -> Option<Tls> {
    if let Some(context) = FOLLOWED.get() {
        return context.tls.clone();
    }
    variable("DOCKER_TLS_VERIFY")?;
    let certificates = certificate_dir();
    Some(Tls {
        servers: trust::Servers::InFiles(vec![certificates.join("ca.pem")]),
        certificates,
    })
}

/// Returns Docker's directory for certificates.
pub fn certificate_dir() -> PathBuf {
    variable("DOCKER_CERT_PATH").unwrap_or_else(config_dir)
}

pub(crate) async fn handshake(
    address: &str,
    tcp: TcpStream,
    tls: &Tls,
) -> Result<TlsStream<TcpStream>> {
    let certificate = tls.certificates.join("cert.pem");
    let key = tls.certificates.join("key.pem");
    let has_own = certificate.exists() || key.exists();
    let config = trust::client(&tls.servers, has_own.then_some((&certificate, &key)));
    let connector = TlsConnector::from(Arc::new(config.map_err(anyhow::Error::msg)?));
    let (name, _) = host_port::split(address)?;
    let stream = connector.connect(name.to_owned().try_into()?, tcp).await;
    stream.with_context(|| format!("the TLS handshake with {address} failed"))
}
