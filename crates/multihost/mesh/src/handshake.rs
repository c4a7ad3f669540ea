//! Opens TLS connections in which both hosts prove that they know the password.
//!
//! **Protocol 2** (ALPN `pontoon-mesh/2`): the server's certificate is self-signed and means
//! nothing. The client sends an HMAC of a value exported from the connection, and the server
//! answers with its own only if that is right. So a stranger gets nothing to test guesses against.
//!
//! **Protocol 1** (no ALPN): both have a certificate of a CA whose key follows from the password.
//! The server shows its certificate to everybody, so it does that only while older hosts need it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::{Acceptor, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    AlertDescription, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use crate::secret::Secret;

/// The name in all certificates.
const SERVER_NAME: &str = "pontoon-mesh";
const ALPN: &[u8] = b"pontoon-mesh/2";
/// What comes before the key in an Ed25519 key file (RFC 8410).
const ED25519_HEADER: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];
const OTHER_PASSWORD: &str = "it has another mesh password";
const TOO_OLD: &str = "it runs an older release, which exposes the password to guessing, and no \
                       host of this mesh does: upgrade it";

pub type Stream = TlsStream<TcpStream>;
type Configs = (Arc<ClientConfig>, Arc<ServerConfig>);

pub struct Tls {
    secret: Secret,
    current: Configs,
    protocol_1: Configs,
}

impl Tls {
    pub fn new(secret: &Secret) -> Result<Self> {
        Ok(Self {
            secret: secret.clone(),
            current: anonymous_configs()?,
            protocol_1: password_ca_configs(secret)?,
        })
    }

    pub async fn connect(&self, address: SocketAddr, allow_protocol_1: bool) -> Result<Stream> {
        let mut stream = open(address, &self.current.0).await?;
        if stream.get_ref().1.alpn_protocol() != Some(ALPN) {
            if !allow_protocol_1 {
                bail!(TOO_OLD);
            }
            drop(stream);
            return open(address, &self.protocol_1.0).await;
        }
        let [client, server] = self.proofs(&stream)?;
        send_proof(&mut stream, &client).await?;
        if !receive_proof(&mut stream, &server).await? {
            bail!(OTHER_PASSWORD);
        }
        Ok(stream)
    }

    pub async fn accept(&self, stream: TcpStream, allow_protocol_1: bool) -> Result<Stream> {
        stream.set_nodelay(true)?;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let hello = start.client_hello();
        let is_host = hello.server_name() == Some(SERVER_NAME);
        let is_current = hello.alpn().into_iter().flatten().any(|name| name == ALPN);
        if !is_host {
            bail!("it is not a mesh host");
        }
        if !is_current {
            if !allow_protocol_1 {
                bail!(TOO_OLD);
            }
            let stream = start.into_stream(self.protocol_1.1.clone()).await;
            return Ok(stream.map_err(explain)?.into());
        }
        let mut stream = start.into_stream(self.current.1.clone()).await?.into();
        let [client, server] = self.proofs(&stream)?;
        if !receive_proof(&mut stream, &client).await? {
            send_proof(&mut stream, &[0; 32]).await?;
            bail!(OTHER_PASSWORD);
        }
        send_proof(&mut stream, &server).await?;
        Ok(stream)
    }

    /// The proofs of client and server. They are useless in any other connection.
    fn proofs(&self, stream: &Stream) -> Result<[[u8; 32]; 2]> {
        let secret = self.secret.mix(&export(stream, "proof")?);
        Ok(["client", "server"].map(|side| secret.key(side)))
    }
}

/// A secret that only the two ends of this connection know (RFC 8446, 7.5).
pub fn export(stream: &Stream, purpose: &str) -> Result<[u8; 32]> {
    let label = format!("EXPORTER-pontoon-mesh {purpose}");
    let label = label.as_bytes();
    Ok(match stream {
        TlsStream::Client(tls) => tls.get_ref().1.export_keying_material([0; 32], label, None),
        TlsStream::Server(tls) => tls.get_ref().1.export_keying_material([0; 32], label, None),
    }?)
}

async fn open(address: SocketAddr, config: &Arc<ClientConfig>) -> Result<Stream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(SERVER_NAME)?;
    let connector = TlsConnector::from(config.clone());
    let stream = connector.connect(name, stream).await;
    Ok(stream.map_err(explain)?.into())
}

async fn send_proof(stream: &mut Stream, proof: &[u8; 32]) -> io::Result<()> {
    stream.write_all(proof).await?;
    stream.flush().await
}

async fn receive_proof(stream: &mut Stream, expected: &[u8; 32]) -> io::Result<bool> {
    let mut proof = [0; 32];
    stream.read_exact(&mut proof).await?;
    Ok(verify_slices_are_equal(&proof, expected).is_ok())
}

/// Says it plainly if a connection of protocol 1 has failed because the passwords differ.
pub fn explain(error: io::Error) -> anyhow::Error {
    use AlertDescription::{BadCertificate, CertificateUnknown, DecryptError, UnknownCA};
    use rustls::Error::{AlertReceived, InvalidCertificate};
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(
            InvalidCertificate(_)
            | AlertReceived(BadCertificate | CertificateUnknown | DecryptError | UnknownCA),
        ) => anyhow!(OTHER_PASSWORD),
        _ => error.into(),
    }
}

fn private_key(key: &KeyPair) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(key.serialize_der()).into()
}

fn anonymous_configs() -> Result<Configs> {
    let key = KeyPair::generate()?;
    let own = CertificateParams::new(vec![SERVER_NAME.to_owned()])?.self_signed(&key)?;
    let provider = Arc::new(default_provider());
    let verifier = AnyCertificate(provider.signature_verification_algorithms);
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![own.der().clone()], private_key(&key))?;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    (client.alpn_protocols, server.alpn_protocols) = (vec![ALPN.into()], vec![ALPN.into()]);
    (client.resumption, server.send_tls13_tickets) = (Resumption::disabled(), 0);
    Ok((Arc::new(client), Arc::new(server)))
}

fn password_ca_configs(secret: &Secret) -> Result<Configs> {
    let mut ca_key = ED25519_HEADER.to_vec();
    ca_key.extend(secret.key::<32>("certificate authority"));
    let ca_key = PrivatePkcs8KeyDer::from(ca_key);
    let ca_key = KeyPair::from_pkcs8_der_and_sign_algo(&ca_key, &PKCS_ED25519)?;
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, SERVER_NAME);
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let mut roots = RootCertStore::empty();
    roots.add(ca.self_signed(&ca_key)?.der().clone())?;
    let roots = Arc::new(roots);

    let key = KeyPair::generate()?;
    let own = CertificateParams::new(vec![SERVER_NAME.to_owned()])?;
    let own = vec![own.signed_by(&key, &Issuer::new(ca, ca_key))?.der().clone()];

    let provider = Arc::new(default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let verifier = verifier.build().context("cannot verify other hosts")?;
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(own.clone(), private_key(&key))?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(own, private_key(&key))?;
    Ok((Arc::new(client), Arc::new(server)))
}

/// Accepts every server: its proof authenticates it after the TLS handshake.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer,
        _: &[CertificateDer],
        _: &ServerName,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not offered".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

#[cfg(test)]
pub mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    pub fn tls(password: u8) -> Tls {
        Tls::new(&Secret::for_test(password)).unwrap()
    }

    pub async fn listen() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    /// Runs a client against a server with this password. Returns the results of both.
    async fn serve<T>(
        (password, allow_protocol_1): (u8, bool),
        client: impl AsyncFnOnce(SocketAddr) -> T,
    ) -> (Result<Stream>, T) {
        let (listener, address) = listen().await;
        let accept = async {
            let (stream, _) = listener.accept().await?;
            tls(password).accept(stream, allow_protocol_1).await
        };
        tokio::join!(accept, client(address))
    }

    #[tokio::test]
    async fn only_hosts_with_the_same_password_connect() {
        let mut exported = Vec::new();
        let client = tls(1);
        for _ in 0..2 {
            let (server, client) =
                serve((1, false), async |at| client.connect(at, false).await).await;
            let [server, client] = [server, client].map(|end| export(&end.unwrap(), "x").unwrap());
            assert_eq!(server, client);
            exported.push(server);
        }
        assert_ne!(exported[0], exported[1]);
        let (server, client) = serve((2, true), async |at| client.connect(at, true).await).await;
        for end in [server, client] {
            assert_eq!(end.unwrap_err().to_string(), OTHER_PASSWORD);
        }
    }

    #[tokio::test]
    async fn client_without_the_password_gets_nothing_that_depends_on_it() {
        let (_, answer) = serve((1, false), async |at| {
            let mut stream = open(at, &tls(2).current.0).await.unwrap();
            send_proof(&mut stream, &[7; 32]).await.unwrap();
            let mut answer = Vec::new();
            let _ = stream.read_to_end(&mut answer).await;
            answer
        })
        .await;
        assert_eq!(answer, [0; 32]);
        // The right guess does not verify the certificate, with or without ALPN.
        for alpn in [vec![], vec![ALPN.to_vec()]] {
            let mut guess = ClientConfig::clone(&tls(1).protocol_1.0);
            guess.alpn_protocols = alpn;
            let guess = Arc::new(guess);
            let (server, client) = serve((1, false), async |at| open(at, &guess).await).await;
            assert!(server.is_err() && client.is_err());
        }
    }

    #[tokio::test]
    async fn protocol_1_is_spoken_only_where_it_is_allowed() {
        let (old_client, old_server) = tls(1).protocol_1;
        for allowed in [true, false] {
            let (server, _) = serve((1, allowed), async |at| open(at, &old_client).await).await;
            let expected = (!allowed).then(|| TOO_OLD.to_owned());
            assert_eq!(server.err().map(|error| error.to_string()), expected);

            let (listener, address) = listen().await;
            let acceptor = TlsAcceptor::from(old_server.clone());
            let server = boxed::spawn(async move {
                for _ in 0..2 {
                    let _ = acceptor.accept(listener.accept().await.unwrap().0).await;
                }
            });
            let client = tls(1).connect(address, allowed).await;
            assert_eq!(client.err().map(|error| error.to_string()), expected);
            server.abort();
        }
    }
}
