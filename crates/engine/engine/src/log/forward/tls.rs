//! TLS for connections to the receivers of logs.

use std::path::Path;
use std::sync::Arc;

use engine_types::{Error, Result};
use rustls::ClientConfig;
use trust::Servers;

/// Creates a client configuration from paths. Without a CA, those that the system trusts count.
pub(crate) fn client_config(
    ca_file: &str,
    cert_file: &str,
    key_file: &str,
    insecure: bool,
) -> Result<Arc<ClientConfig>> {
    let servers = match ca_file {
        _ if insecure => Servers::Any,
        "" => Servers::InFilesOrSystem(Vec::new()),
        file => Servers::InFiles(vec![file.into()]),
    };
    let identity = (!cert_file.is_empty()).then(|| (Path::new(cert_file), Path::new(key_file)));
    let config = trust::client(&servers, identity).map_err(Error::invalid)?;
    Ok(Arc::new(config))
}
