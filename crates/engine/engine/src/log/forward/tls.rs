//! TLS for connections to the receivers of logs.

use std::path::Path;
use std::sync::Arc;

use engine_types::{Error, Result};
use plugin_client::TlsConfig;
use rustls::ClientConfig;

/// Bundles of the certificate authorities that a distribution trusts.
const SYSTEM_CAS: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// Creates a client configuration from paths. Without a CA, those that the system trusts count.
pub(crate) fn client_config(
    ca_file: &str,
    cert_file: &str,
    key_file: &str,
    insecure: bool,
) -> Result<Arc<ClientConfig>> {
    let system = SYSTEM_CAS.iter().find(|path| Path::new(path).exists());
    let ca_file = match (ca_file, system) {
        // Without a file, `TlsConfig` accepts any certificate.
        ("", _) if insecure => "",
        ("", None) => return Err(Error::invalid("no certificate authorities are installed")),
        ("", Some(system)) => system,
        (file, _) => file,
    };
    let config = TlsConfig {
        insecure,
        ca_file: ca_file.to_owned(),
        cert_file: cert_file.to_owned(),
        key_file: key_file.to_owned(),
    };
    config.client().map_err(Error::invalid)
}
