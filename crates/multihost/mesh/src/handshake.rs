//! Opens TLS connections in which both hosts prove that they know the password.
//!
//! The ALPN is `pontoon-mesh/2`. The server's certificate is self-signed and means
//! nothing. The client sends an HMAC of a value exported from the connection, and the server
//! answers with its own only if that is right. So a stranger gets nothing to test guesses against.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use rcgen::{CertificateParams, KeyPair};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::Acceptor;
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use crate::secret::Secret;

/// The name in all certificates.
const SERVER_NAME: &str = "pontoon-mesh";
const ALPN: &[u8] = b"pontoon-mesh/2";

/// The other end is a mesh host, but cannot be in this mesh.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("it has another mesh password")]
    OtherPassword,
    #[error(
        "its release of Pontoon is too old for this mesh: upgrade it. \
         A mesh stays connected only if all its hosts go through each release, one after the other"
    )]
    TooOld,
}

pub type Stream = TlsStream<TcpStream>;
type Configs = (Arc<ClientConfig>, Arc<ServerConfig>);

pub struct Tls {
    secret: Secret,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Tls {
    pub fn new(secret: &Secret) -> Result<Self> {
        let (client, server) = anonymous_configs()?;
        Ok(Self {
            secret: secret.clone(),
            client,
            server,
        })
    }

    pub async fn connect(&self, address: SocketAddr) -> Result<Stream> {
        let mut stream = open(address, &self.client).await?;
        let [client, server] = self.proofs(&stream)?;
        send_proof(&mut stream, &client).await?;
        if !receive_proof(&mut stream, &server).await? {
            bail!(Refusal::OtherPassword);
        }
        Ok(stream)
    }

    pub async fn accept(&self, stream: TcpStream) -> Result<Stream> {
        stream.set_nodelay(true)?;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let hello = start.client_hello();
        let is_host = hello.server_name() == Some(SERVER_NAME);
        ensure!(is_host, "it is not a mesh host");
        let mut stream = start.into_stream(self.server.clone()).await?.into();
        let [client, server] = self.proofs(&stream)?;
        if !receive_proof(&mut stream, &client).await? {
            send_proof(&mut stream, &[0; 32]).await?;
            bail!(Refusal::OtherPassword);
        }
        send_proof(&mut stream, &server).await?;
        Ok(stream)
    }

    /// The proofs of client and server. They are useless in any other connection.
    fn proofs(&self, stream: &Stream) -> Result<[[u8; 32]; 2]> {
        let secret = self.secret.mix(&export(stream)?);
        Ok(["client", "server"].map(|side| secret.key(side)))
    }
}

/// A secret that only the two ends of this connection know (RFC 8446, 7.5).
fn export(stream: &Stream) -> Result<[u8; 32]> {
    let label = b"EXPORTER-pontoon-mesh proof";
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
    Ok(connector.connect(name, stream).await?.into())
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
        password: u8,
        client: impl AsyncFnOnce(SocketAddr) -> T,
    ) -> (Result<Stream>, T) {
        let (listener, address) = listen().await;
        let accept = async {
            let (stream, _) = listener.accept().await?;
            tls(password).accept(stream).await
        };
        tokio::join!(accept, client(address))
    }

    #[tokio::test]
    async fn only_hosts_with_the_same_password_connect() {
        let mut exported = Vec::new();
        let client = tls(1);
        for _ in 0..2 {
            let (server, client) = serve(1, async |at| client.connect(at).await).await;
            let [server, client] = [server, client].map(|end| export(&end.unwrap()).unwrap());
            assert_eq!(server, client);
            exported.push(server);
        }
        assert_ne!(exported[0], exported[1]);
        let (server, client) = serve(2, async |at| client.connect(at).await).await;
        for end in [server, client] {
            assert_eq!(
                end.unwrap_err().downcast_ref(),
                Some(&Refusal::OtherPassword)
            );
        }
    }

    #[tokio::test]
    async fn client_without_the_password_gets_nothing_that_depends_on_it() {
        let (_, answer) = serve(1, async |at| {
            let mut stream = open(at, &tls(2).client).await.unwrap();
            send_proof(&mut stream, &[7; 32]).await.unwrap();
            let mut answer = Vec::new();
            let _ = stream.read_to_end(&mut answer).await;
            answer
        })
        .await;
        assert_eq!(answer, [0; 32]);
    }
}
