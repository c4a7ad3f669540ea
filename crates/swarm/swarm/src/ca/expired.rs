//! Lets a node come back whose certificate expired while it was switched off.
//!
//! Such a node has nothing valid to show, so it connects like a new one. In place of a join token its request names the node, and
//! it is signed with the key of the expired certificate, which the managers have in the node's object. They issue a new
//! certificate once a user has approved it. Until then a label of the node says that it waits.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, X509Certificate};

const PREFIX: &str = "PONTOON-EXPIRED-1-";

/// Returns what the node sends in place of a join token.
pub(super) fn token(node_id: &str) -> String {
    format!("{PREFIX}{node_id}")
}

/// Returns the node that asks for a new certificate in place of an expired one.
pub(crate) fn node_id(token: &str) -> Option<&str> {
    token.strip_prefix(PREFIX)
}

/// Whether a certificate request is signed with the key of the first certificate of a bundle.
pub(crate) fn has_key_of(csr_pem: &[u8], cert_pem: &[u8]) -> bool {
    let (Ok(csr), Ok(cert)) = (
        pem::parse(csr_pem),
        CertificateDer::from_pem_slice(cert_pem),
    ) else {
        return false;
    };
    match (
        X509CertificationRequest::from_der(csr.contents()),
        X509Certificate::from_der(&cert),
    ) {
        (Ok((_, csr)), Ok((_, cert))) => {
            csr.certification_request_info.subject_pki.raw == cert.public_key().raw
                && csr.verify_signature().is_ok()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::ca::WORKER;
    use crate::ca::root::{Request, RootCa};

    #[test]
    fn only_the_key_of_the_last_certificate_counts() {
        let root = RootCa::create().unwrap();
        let sign = |request: &Request| {
            let hour = Duration::from_secs(3600);
            root.sign(&request.csr_pem, "n", WORKER, "c", hour).unwrap()
        };
        let (own, other) = (Request::create().unwrap(), Request::create().unwrap());
        let again = Request::with_key(&own.key_pem).unwrap();
        assert!(has_key_of(&again.csr_pem, &sign(&own)));
        assert!(!has_key_of(&again.csr_pem, &sign(&other)));
        assert!(!has_key_of(b"", &sign(&own)) && !has_key_of(&again.csr_pem, b""));

        // The right public key, but a wrong signature.
        let mut forged = pem::parse(&again.csr_pem).unwrap().into_contents();
        *forged.last_mut().unwrap() ^= 1;
        let forged = pem::encode(&pem::Pem::new("CERTIFICATE REQUEST", forged));
        assert!(!has_key_of(forged.as_bytes(), &sign(&own)));

        assert_eq!(node_id(&token("abc")), Some("abc"));
        assert_eq!(node_id("SWMTKN-1-a-b"), None);
    }
}
