//! Has `rustls-webpki` validate a chain, so that an ordinary certificate never depends on our code alone.
//!
//! Its consent is not enough: it accepts a root that has expired or is no CA, and ignores `keyCertSign`.
//! It stops at a certificate that it cannot judge, such as one of version 1, which any peer can send.
//! Then `chain` alone has checked the signatures.

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};

#[derive(Clone, Copy)]
pub enum Purpose {
    Client,
    Server,
}

/// Returns webpki's objection to a chain, which leads from the leaf to the root.
pub fn objection(chain: &[CertificateDer<'_>], purpose: Purpose, now: UnixTime) -> Option<Error> {
    match validate(chain, purpose, now).err()? {
        // Go accepts version 1, a CA as the leaf, the usage "any", critical policies, and more than six intermediates.
        Error::UnsupportedCertVersion
        | Error::CaUsedAsEndEntity
        | Error::RequiredEkuNotFoundContext(_)
        | Error::UnsupportedCriticalExtension
        | Error::MaximumPathDepthExceeded
        // webpki refuses each name below a constraint that it cannot compare, such as an email address.
        | Error::NameConstraintViolation
        | Error::MalformedDnsIdentifier
        | Error::MalformedNameConstraint
        | Error::InvalidNetworkMaskConstraint
        // It cannot read some legal encodings, such as unique identifiers or a time before 1970.
        | Error::BadDer
        | Error::BadDerTime
        | Error::TrailingData(_) => None,
        error => Some(error),
    }
}

fn validate(chain: &[CertificateDer<'_>], purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    let [leaf, intermediates @ .., root] = chain else {
        return Err(Error::UnknownIssuer);
    };
    let usage = match purpose {
        Purpose::Client => KeyUsage::client_auth(),
        Purpose::Server => KeyUsage::server_auth(),
    };
    let algorithms = default_provider().signature_verification_algorithms.all;
    let anchors = [webpki::anchor_from_trusted_cert(root)?];
    let leaf = EndEntityCert::try_from(leaf)?;
    leaf.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CertifiedIssuer, KeyPair};

    use super::*;

    #[test]
    fn webpki_objects_to_a_root_with_the_right_name_and_another_key() {
        let key = || KeyPair::generate().unwrap();
        let new_root =
            || CertifiedIssuer::self_signed(CertificateParams::default(), key()).unwrap();
        let root = new_root();
        let leaf = CertificateParams::default()
            .signed_by(&key(), &root)
            .unwrap();
        let below = |root: &CertificateDer<'static>| {
            objection(
                &[leaf.der().clone(), root.clone()],
                Purpose::Client,
                UnixTime::now(),
            )
        };
        assert_eq!(below(root.der()), None);
        assert_eq!(
            below(new_root().der()),
            Some(Error::InvalidSignatureForPublicKey)
        );
    }
}
