//! Checks a server's certificate.

use std::path::PathBuf;
use std::sync::OnceLock;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::parse_x509_certificate;

use crate::chain;
use crate::chain::Purpose;
use crate::files::{certificates, in_file};

/// The servers that a client trusts.
#[derive(Clone, Debug)]
pub enum Servers {
    Any,
    /// Servers whose certificate is one of these, or has a chain to one.
    Below(Vec<CertificateDer<'static>>),
    /// Servers whose certificate is in these PEM files, or is signed by one that is.
    InFiles(Vec<PathBuf>),
    /// Also servers whose certificate a CA of the host has signed.
    InFilesOrSystem(Vec<PathBuf>),
}

#[derive(Debug)]
pub(crate) struct Verifier {
    servers: Servers,
    /// The certificates in the user's files.
    listed: Vec<CertificateDer<'static>>,
    /// Loaded at the first handshake: the host's take a while, and plain HTTP needs none.
    roots: OnceLock<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub fn new(servers: &Servers, algorithms: WebPkiSupportedAlgorithms) -> Result<Self, String> {
        let mut listed = Vec::new();
        if let Servers::InFiles(files) | Servers::InFilesOrSystem(files) = servers {
            for file in files {
                for certificate in certificates(file)? {
                    parse_x509_certificate(&certificate).map_err(in_file(file))?;
                    listed.push(certificate);
                }
            }
        }
        Ok(Self {
            servers: servers.clone(),
            listed,
            roots: OnceLock::new(),
            algorithms,
        })
    }

    fn system_certificates(&self) -> Vec<CertificateDer<'static>> {
        match self.servers {
            Servers::InFilesOrSystem(_) => rustls_native_certs::load_native_certs().certs,
            _ => Vec::new(),
        }
    }

    fn roots(&self) -> &RootCertStore {
        self.roots.get_or_init(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(self.listed.iter().cloned());
            roots.add_parsable_certificates(self.system_certificates());
            roots
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Servers::Any = self.servers {
            return Ok(ServerCertVerified::assertion());
        }
        let verify = |roots| chain::verify(server, intermediates, roots, Purpose::Server, now);
        if let Servers::Below(roots) = &self.servers {
            verify(roots)?;
        } else if self.listed.is_empty() || verify(&self.listed).is_err() {
            // rustls knows the host's CAs, and asks less of a listed CA than Go does.
            let parsed = ParsedCertificate::try_from(server)?;
            let roots = self.roots();
            let all = self.algorithms.all;
            let verified =
                verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all);
            // rustls refuses a CA's own certificate for a server, which `openssl req -x509` makes.
            if verified.is_err() && self.system_certificates().contains(server) {
                chain::verify(
                    server,
                    &[],
                    &[server.clone().into_owned()],
                    Purpose::Server,
                    now,
                )?;
            } else {
                verified?;
            }
        }
        verify_server_name(&ParsedCertificate::try_from(server)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.servers {
            // A signature by any key proves nothing, and the certificate may be of version 1.
            Servers::Any => Ok(HandshakeSignatureValid::assertion()),
            _ => verify_tls12_signature(message, server, signature, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.servers {
            Servers::Any => Ok(HandshakeSignatureValid::assertion()),
            _ => verify_tls13_signature(message, server, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
