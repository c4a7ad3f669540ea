//! TLS connections to plugins on other hosts.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use serde::Deserialize;
use trust::Servers;

/// `TLSConfig` in a specification file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct TlsConfig {
    #[serde(rename = "InsecureSkipVerify")]
    pub insecure: bool,
    #[serde(rename = "CAFile")]
    pub ca_file: String,
    #[serde(rename = "CertFile")]
    pub cert_file: String,
    #[serde(rename = "KeyFile")]
    pub key_file: String,
}

impl TlsConfig {
    /// Creates the client configuration. As in Docker, the plugin's certificate is not verified if no CA is given.
    pub fn client(&self) -> Result<Arc<ClientConfig>, String> {
        let servers = if self.insecure || self.ca_file.is_empty() {
            Servers::Any
        } else {
            Servers::InFiles(vec![self.ca_file.clone().into()])
        };
        let identity = (Path::new(&self.cert_file), Path::new(&self.key_file));
        let identity = (!self.cert_file.is_empty()).then_some(identity);
        trust::client(&servers, identity).map(Arc::new)
    }
}
