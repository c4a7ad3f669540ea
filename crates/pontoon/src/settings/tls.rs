//! TLS for the API's TCP sockets.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::options::Options;

#[derive(Clone, Debug)]
pub struct Tls {
    pub server: Arc<ServerConfig>,
    /// Whether clients need a certificate.
    pub verifies_clients: bool,
}

/// Whether the options switch TLS on. As in dockerd, `--tlsverify` does so with any value.
pub fn is_enabled(options: &Options) -> bool {
    options.bool("tls", false) || options.is_set("tlsverify")
}

/// Reads the certificates and the key.
pub fn read(options: &Options) -> Result<Option<Tls>> {
    if !is_enabled(options) {
        return Ok(None);
    }
    let path = |flag: &str, name: &str| {
        let given = options.non_empty(flag).map(PathBuf::from);
        given.unwrap_or_else(|| api_client::tls::certificate_dir().join(name))
    };
    let chain_file = path("tlscert", "cert.pem");
    let chain = certificates("tlscert", chain_file.clone())?;
    let key_file = path("tlskey", "key.pem");
    let key = PrivateKeyDer::from_pem_file(&key_file)
        .with_context(|| format!("cannot read --tlskey {}", key_file.display()))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let verifies_clients = options.bool("tlsverify", true);
    let builder = if verifies_clients {
        let ca_file = path("tlscacert", "ca.pem");
        let clients = trust::Clients::new(certificates("tlscacert", ca_file.clone())?)
            .map_err(anyhow::Error::msg)
            .with_context(|| format!("invalid --tlscacert {}", ca_file.display()))?;
        builder.with_client_cert_verifier(Arc::new(clients))
    } else {
        builder.with_no_client_auth()
    };
    let identity = trust::identity(chain, &chain_file, key)
        .map_err(anyhow::Error::msg)
        .with_context(|| format!("cannot use --tlskey {}", key_file.display()))?;
    let mut server = builder.with_cert_resolver(identity);
    server.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    Ok(Some(Tls {
        server: server.into(),
        verifies_clients,
    }))
}

fn certificates(flag: &str, file: PathBuf) -> Result<Vec<CertificateDer<'static>>> {
    let context = || format!("cannot read --{flag} {}", file.display());
    let found = CertificateDer::pem_file_iter(&file).with_context(context)?;
    let found: Vec<_> = found.collect::<Result<_, _>>().with_context(context)?;
    if found.is_empty() {
        bail!("--{flag} {} contains no certificate", file.display());
    }
    Ok(found)
}
