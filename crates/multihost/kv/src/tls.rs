//! TLS connections to the servers of a store.

use std::path::PathBuf;

use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use trust::Servers;

/// Files in PEM format: who signs the servers' certificates, and the certificate that this host shows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    pub ca: PathBuf,
    pub identity: Option<Identity>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Tls {
    pub(crate) fn client(&self) -> Result<ClientConfig, String> {
        let identity = self.identity.as_ref();
        let identity = identity.map(|own| (own.certificate.as_path(), own.key.as_path()));
        trust::client(&Servers::InFiles(vec![self.ca.clone()]), identity)
    }
}
