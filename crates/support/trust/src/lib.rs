//! TLS clients that accept the certificates which Go's clients accept.
//!
//! Users bring certificates that they made for Docker, etcd or Consul. rustls alone refuses three
//! common kinds:
//!
//! * a server's certificate that is marked as a CA, as `openssl req -x509` writes it;
//! * a server's certificate that is itself in the file of trusted ones, without its issuer;
//! * a client's certificate of X.509 version 1, as `openssl x509 -req` writes it.

#![forbid(unsafe_code)]

mod files;
mod verifier;

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::files::{certificates, in_file};
pub use crate::verifier::Servers;
use crate::verifier::Verifier;

/// Creates a client's configuration. `identity` is the PEM files of its certificate and its key.
pub fn client(servers: &Servers, identity: Option<(&Path, &Path)>) -> Result<ClientConfig, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = Verifier::new(servers, provider.signature_verification_algorithms)?;
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some((certificate, key)) = identity else {
        return Ok(builder.with_no_client_auth());
    };
    let identity = SingleCertAndKey::from(certified_key(&provider, certificate, key)?);
    Ok(builder.with_client_cert_resolver(Arc::new(identity)))
}

/// Reads a certificate of any version, and checks that the key belongs to it.
fn certified_key(
    provider: &CryptoProvider,
    certificate: &Path,
    key: &Path,
) -> Result<CertifiedKey, String> {
    let chain = certificates(certificate)?;
    let private = PrivateKeyDer::from_pem_file(key).map_err(in_file(key))?;
    let private = provider.key_provider.load_private_key(private);
    let private = private.map_err(in_file(key))?;
    let (_, own) = x509_parser::parse_x509_certificate(&chain[0]).map_err(in_file(certificate))?;
    let public = private.public_key();
    if public.is_some_and(|public| *public != *own.public_key().raw) {
        let text = format!("it is not the key of {}", certificate.display());
        return Err(in_file(key)(text));
    }
    Ok(CertifiedKey::new(chain, private))
}
