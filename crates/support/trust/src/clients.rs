//! Checks a client's certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::chain;
use crate::chain::Purpose;
use crate::refusal::Refusal;
use crate::signature::is_valid;

const NO_PROOF: &str = "came without a valid signature of its key: the client has another key, \
                        or an RSA key below 2048 bits";

/// The clients that a server lets in: those whose certificate is a root, or has a chain to one.
#[derive(Debug)]
pub struct Clients {
    roots: Vec<CertificateDer<'static>>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Clients {
    /// Fails if none of the roots can be read.
    pub fn new(roots: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let parsed = roots.iter().filter_map(|der| chain::parse(der).ok());
        let subjects = parsed.map(|root| root.subject().as_raw().to_vec().into());
        let subjects: Vec<_> = subjects.collect();
        if subjects.is_empty() {
            return Err("all its certificates are malformed".into());
        }
        Ok(Self {
            roots,
            subjects,
            algorithms: default_provider().signature_verification_algorithms,
        })
    }
}

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        client: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        chain::verify(client, intermediates, &self.roots, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        client: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let client = chain::parse(client)?;
        // In TLS 1.2, a scheme does not name the curve, so it stands for several algorithms.
        let schemes = self.algorithms.mapping.iter();
        let named = schemes.filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = named.flat_map(|(_, algorithms)| *algorithms);
        if !algorithms.any(|algorithm| is_valid(*algorithm, &client, message, signed.signature())) {
            return Err(Refusal::of(&client, NO_PROOF).into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        client: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let client = chain::parse(client)?;
        let key = client.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
            .map_err(|_| Refusal::of(&client, NO_PROOF).into())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
