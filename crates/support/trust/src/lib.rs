//! TLS clients and servers that accept the certificates which Go accepts.
//!
//! Users bring certificates that they made for Docker, etcd or Consul. rustls alone refuses several
//! common kinds:
//!
//! * a peer's certificate that is marked as a CA, as `openssl req -x509` writes it;
//! * a peer's certificate that is itself in the file of trusted ones, without its issuer;
//! * a certificate of X.509 version 1, as `openssl x509 -req` writes it;
//! * a certificate with the extended key usage "any".
//!
//! `chain` has Go's rules. `docs/security.md` lists where they are stricter here.

#![forbid(unsafe_code)]

mod chain;
mod clients;
mod files;
mod identities;
mod name_constraints;
mod refusal;
mod servers;
mod signature;

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs::default_provider;

pub use crate::clients::Clients;
use crate::identities::Renewable;
pub use crate::identities::{Identities, identity};
pub use crate::refusal::why_refused;
pub use crate::servers::Servers;
use crate::servers::Verifier;
pub use crate::signature::is_signed_by;

/// Creates a client's configuration. `own` is the PEM files of its certificate and its key.
pub fn client(servers: &Servers, own: Option<(&Path, &Path)>) -> Result<ClientConfig, String> {
    let provider = Arc::new(default_provider());
    let verifier = Verifier::new(servers, provider.signature_verification_algorithms)?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some((certificate, key)) = own else {
        return Ok(builder.with_no_client_auth());
    };
    let own = Renewable::read(certificate, key)?;
    Ok(builder.with_client_cert_resolver(Arc::new(own)))
}
