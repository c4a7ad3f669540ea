//! TLS between the nodes of a swarm: version 1.2 or later, ALPN `h2`, certificates issued by the swarm's own root CA.
//!
//! A server asks for a client certificate but also accepts connections without one, because a joining node has none yet. Each gRPC
//! service decides what such a client may call (`replica::access`).

pub(crate) mod dial;
pub(crate) mod listen;

use std::sync::Arc;
use std::time::SystemTime;

use aws_lc_rs::hmac;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme,
};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::certificate::error::Error;
use crate::certificate::{self, Leaf};

/// The ALPN name of a connection on which a node offers its Engine API.
pub(crate) const ENGINE_PROTOCOL: &[u8] = b"pontoon-engine/1";

/// The credentials for new connections. All clones see a renewed certificate at once.
#[derive(Clone)]
pub(crate) struct Live(Arc<watch::Sender<Arc<Credentials>>>);

/// A certificate and its root CA as TLS configurations for clients and servers.
pub(crate) struct Credentials {
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
    pub root_pem: Vec<u8>,
    pub leaf: Leaf,
    /// See `Identity::tunnel_key`.
    pub tunnel_key: Zeroizing<[u8; 32]>,
    /// Subject and public key of the certificate's issuer.
    pub issuer: (Vec<u8>, Vec<u8>),
}

impl Live {
    pub fn new(root_pem: &[u8], cert_pem: &[u8], key_pem: &[u8]) -> Result<Self, Error> {
        let credentials = Credentials::new(root_pem, cert_pem, key_pem)?;
        Ok(Self(Arc::new(watch::Sender::new(Arc::new(credentials)))))
    }
    pub fn get(&self) -> Arc<Credentials> {
        self.0.borrow().clone()
    }
    pub fn replace(&self, credentials: Credentials) {
        self.0.send_replace(Arc::new(credentials));
    }
    pub fn watch(&self) -> watch::Receiver<Arc<Credentials>> {
        self.0.subscribe()
    }
}

impl Credentials {
    /// Fails if the certificate does not chain to the root, is not valid yet, or does not match the key. It may have expired: others
    /// refuse it then.
    pub fn new(root_pem: &[u8], cert_pem: &[u8], key_pem: &[u8]) -> Result<Self, Error> {
        let roots = Arc::new(roots(root_pem)?);
        let chain = CertificateDer::pem_slice_iter(cert_pem)
            .collect::<Result<Vec<_>, _>>()
            .map_err(invalid)?;
        let key = || PrivateKeyDer::from_pem_slice(key_pem).map_err(invalid);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
            .allow_unauthenticated()
            .build()
            .map_err(invalid)?;
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Err(Error::Other("no certificates to validate".into()));
        };
        let contents = Leaf::from_der(leaf)?;
        let valid = SystemTime::now().min(contents.not_after);
        let since = valid.duration_since(SystemTime::UNIX_EPOCH);
        let valid = UnixTime::since_unix_epoch(since.unwrap_or_default());
        clients
            .verify_client_cert(leaf, intermediates, valid)
            .map_err(invalid)?;
        let issuer = certificate::issuer(&chain, root_pem)?;

        let mut client = versions(ClientConfig::builder_with_provider(provider()))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key()?)
            .map_err(invalid)?;
        client.alpn_protocols = vec![b"h2".to_vec()];
        let mut server = versions(ServerConfig::builder_with_provider(provider()))?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain, key()?)
            .map_err(invalid)?;
        server.alpn_protocols = vec![ENGINE_PROTOCOL.into(), b"h2".to_vec()];
        let derived = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, b"pontoon tunnel key"),
            key()?.secret_der(),
        );
        Ok(Self {
            tunnel_key: Zeroizing::new(derived.as_ref().try_into().map_err(invalid)?),
            client: Arc::new(client),
            server: Arc::new(server),
            root_pem: root_pem.to_vec(),
            leaf: contents,
            issuer,
        })
    }
}

/// Configures a client that has no certificate but knows the root CA: a node that requests its first certificate.
pub(crate) fn without_certificate(root_pem: &[u8]) -> Result<Arc<ClientConfig>, Error> {
    let mut config = versions(ClientConfig::builder_with_provider(provider()))?
        .with_root_certificates(roots(root_pem)?)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Configures an HTTPS client that shows this node's certificate, and accepts servers whose certificate one of the roots has signed.
pub(crate) fn for_https(own: &Credentials, root_pem: &[u8]) -> Result<ClientConfig, Error> {
    let roots: Result<_, _> = CertificateDer::pem_slice_iter(root_pem).collect();
    let servers = trust::Servers::Below(roots.map_err(invalid)?);
    let mut config = trust::client(&servers, None).map_err(invalid)?;
    config.client_auth_cert_resolver = own.client.client_auth_cert_resolver.clone();
    Ok(config)
}

/// Configures a client that accepts any server. Only for fetching the root CA, which is then checked against the join token.
pub(crate) fn unverified() -> Result<Arc<ClientConfig>, Error> {
    let mut config = versions(ClientConfig::builder_with_provider(provider()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer(provider())))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn versions<S: rustls::ConfigSide>(
    builder: ConfigBuilder<S, rustls::WantsVersions>,
) -> Result<ConfigBuilder<S, rustls::WantsVerifier>, Error> {
    builder
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(invalid)
}

fn roots(pem: &[u8]) -> Result<RootCertStore, Error> {
    let mut store = RootCertStore::empty();
    for der in CertificateDer::pem_slice_iter(pem) {
        store.add(der.map_err(invalid)?).map_err(invalid)?;
    }
    if store.is_empty() {
        return Err(Error::Other("no valid root CA certificates found".into()));
    }
    Ok(store)
}

fn invalid(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("invalid certificate: {error}"))
}

/// Accepts any certificate, but still checks that the server has its key.
#[derive(Debug)]
struct AnyServer(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, cert, signature, algorithms)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, cert, signature, algorithms)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
