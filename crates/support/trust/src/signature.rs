//! Checks signatures with the key of a certificate of any version. rustls reads only version 3.

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::prelude::X509Certificate;

/// Whether the key of `issuer` has signed the certificate. SHA-1 and MD5 do not count.
pub fn is_signed_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let supported = default_provider().signature_verification_algorithms.all;
    let named = field(certificate.as_raw(), 1);
    let signed = certificate.tbs_certificate.as_ref();
    supported.iter().any(|algorithm| {
        named == Some(algorithm.signature_alg_id().as_ref())
            && is_valid(
                *algorithm,
                issuer,
                signed,
                &certificate.signature_value.data,
            )
    })
}

/// Whether the algorithm fits the key of `signer`, and that key has signed the message.
pub(crate) fn is_valid(
    algorithm: &dyn SignatureVerificationAlgorithm,
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let info = signer.public_key();
    let key = &info.subject_public_key.data;
    field(info.raw, 0) == Some(algorithm.public_key_alg_id().as_ref())
        && algorithm.verify_signature(key, message, signature).is_ok()
}

/// Returns the contents of one field of a DER sequence.
fn field(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    for _ in 0..index {
        rest = Any::from_der(rest).ok()?.0;
    }
    Some(Any::from_der(rest).ok()?.1.data)
}
