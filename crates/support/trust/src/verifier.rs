//! Checks a server's certificate.

use std::path::PathBuf;
use std::sync::OnceLock;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{ASN1Time, X509Certificate, parse_x509_certificate};

use crate::files::{certificates, in_file};

/// The servers that a client trusts.
#[derive(Clone, Debug)]
pub enum Servers {
    Any,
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

    fn roots(&self) -> &RootCertStore {
        self.roots.get_or_init(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(self.listed.iter().cloned());
            if let Servers::InFilesOrSystem(_) = self.servers {
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            }
            roots
        })
    }

    /// Whether a valid certificate for servers is listed itself, or is a CA's that a listed one has
    /// signed.
    fn is_trusted_directly(&self, der: &CertificateDer<'_>, now: UnixTime) -> Option<bool> {
        let (_, server) = parse_x509_certificate(der).ok()?;
        let now = ASN1Time::from_timestamp(now.as_secs().try_into().ok()?).ok()?;
        let has_signed = |issuer: &CertificateDer<'_>| {
            let Ok((_, issuer)) = parse_x509_certificate(issuer) else {
                return false;
            };
            issuer.is_ca()
                && issuer.subject() == server.issuer()
                && is_for_servers(&issuer, now)
                && matches!(issuer.name_constraints(), Ok(None))
                && server.verify_signature(Some(issuer.public_key())).is_ok()
        };
        let uses_sha1 = [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA]
            .contains(&server.signature_algorithm.algorithm);
        let is_signed = || server.is_ca() && !uses_sha1 && self.listed.iter().any(has_signed);
        Some(is_for_servers(&server, now) && (self.listed.contains(der) || is_signed()))
    }
}

fn is_for_servers(certificate: &X509Certificate<'_>, now: ASN1Time) -> bool {
    let usage = certificate.extended_key_usage();
    certificate.validity().is_valid_at(now)
        && usage.is_ok_and(|usage| usage.is_none_or(|u| u.value.any || u.value.server_auth))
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
        let parsed = ParsedCertificate::try_from(server)?;
        if self.is_trusted_directly(server, now) != Some(true) {
            let (roots, all) = (self.roots(), self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
        }
        verify_server_name(&parsed, name)?;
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
