//! Reads node certificates.

pub(crate) mod error;

use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use swarm_wire::pb;
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use self::error::Error;

/// `OU` of a worker's certificate.
pub const WORKER: &str = "swarm-worker";
/// `OU` of a manager's certificate, and the server name that clients with a certificate verify.
pub const MANAGER: &str = "swarm-manager";
/// The server name that a joining node verifies.
pub const CA: &str = "swarm-ca";

/// The subject of a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// `CN`
    pub node_id: String,
    /// The first `OU`: [`WORKER`] or [`MANAGER`].
    pub role: String,
    /// The first `O`
    pub cluster_id: String,
}

/// The contents of a node's certificate that matter here.
#[derive(Clone, Debug)]
pub(crate) struct Leaf {
    pub subject: Subject,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

impl Leaf {
    /// Parses the first certificate of a PEM bundle.
    pub fn parse(pem: &[u8]) -> Result<Self, Error> {
        Self::from_der(&CertificateDer::from_pem_slice(pem).map_err(invalid)?)
    }

    pub fn from_der(der: &[u8]) -> Result<Self, Error> {
        let (_, x509) = X509Certificate::from_der(der).map_err(invalid)?;
        let validity = x509.validity();
        Ok(Self {
            subject: Subject::of(x509.subject()),
            not_before: time(validity.not_before.timestamp()),
            not_after: time(validity.not_after.timestamp()),
        })
    }

    /// Returns when to renew the certificate: after 50 % to 80 % of its validity, as chosen by `fraction` (0 to 1).
    pub fn renewal(&self, fraction: f64) -> SystemTime {
        let validity = self
            .not_after
            .duration_since(self.not_before)
            .unwrap_or_default();
        self.not_before + validity.mul_f64(0.5 + 0.3 * fraction.clamp(0.0, 1.0))
    }
}

/// Returns subject and public key (both DER) of the issuer of the first certificate in `chain`. The issuer is a root or, during a
/// root rotation, an intermediate certificate of the chain. Managers see from it which nodes have renewed their certificates.
pub(crate) fn issuer(
    chain: &[CertificateDer<'_>],
    root_pem: &[u8],
) -> Result<(Vec<u8>, Vec<u8>), Error> {
    let (leaf, intermediates) = chain
        .split_first()
        .ok_or_else(|| invalid("the bundle is empty"))?;
    let (_, leaf) = X509Certificate::from_der(leaf).map_err(invalid)?;
    let roots = CertificateDer::pem_slice_iter(root_pem)
        .collect::<Result<Vec<_>, _>>()
        .map_err(invalid)?;
    for der in intermediates.iter().chain(&roots) {
        let (_, candidate) = X509Certificate::from_der(der).map_err(invalid)?;
        if trust::is_signed_by(&leaf, &candidate) {
            return Ok((
                candidate.subject().as_raw().to_vec(),
                candidate.public_key().raw.to_vec(),
            ));
        }
    }
    Err(invalid("unknown issuer"))
}

/// Returns subject and public key (both DER) of the first certificate of a bundle. They identify it as an issuer.
pub(crate) fn subject_and_key(pem: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Error> {
    let der = CertificateDer::from_pem_slice(pem).map_err(invalid)?;
    let (_, x509) = X509Certificate::from_der(&der).map_err(invalid)?;
    Ok((
        x509.subject().as_raw().to_vec(),
        x509.public_key().raw.to_vec(),
    ))
}

pub(crate) fn is_ca(pem: &[u8]) -> Result<bool, Error> {
    let der = CertificateDer::from_pem_slice(pem).map_err(invalid)?;
    Ok(X509Certificate::from_der(&der).map_err(invalid)?.1.is_ca())
}

/// Returns subject and public key of the CA that issues a cluster's certificates: during a rotation, the next root CA.
pub fn issuer_of(root: &pb::RootCa) -> Option<(Vec<u8>, Vec<u8>)> {
    let next = root
        .root_rotation
        .as_ref()
        .map(|rotation| &rotation.ca_cert);
    subject_and_key(next.unwrap_or(&root.ca_cert)).ok()
}

/// Whether the key of that root signed the first certificate of a bundle.
pub(crate) fn issued_by(pem: &[u8], root_pem: &[u8]) -> bool {
    let der = |pem| CertificateDer::from_pem_slice(pem).ok();
    let (Some(leaf), Some(root)) = (der(pem), der(root_pem)) else {
        return false;
    };
    match (
        X509Certificate::from_der(&leaf),
        X509Certificate::from_der(&root),
    ) {
        (Ok((_, leaf)), Ok((_, root))) => trust::is_signed_by(&leaf, &root),
        _ => false,
    }
}

impl Subject {
    fn of(name: &X509Name<'_>) -> Self {
        let text = |mut values: Vec<Result<&str, _>>| match values.drain(..).next() {
            Some(Ok(value)) => value.to_owned(),
            Some(Err(_)) | None => String::new(),
        };
        Self {
            node_id: text(name.iter_common_name().map(|v| v.as_str()).collect()),
            role: text(
                name.iter_organizational_unit()
                    .map(|v| v.as_str())
                    .collect(),
            ),
            cluster_id: text(name.iter_organization().map(|v| v.as_str()).collect()),
        }
    }
}

fn time(timestamp: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(timestamp.max(0).unsigned_abs())
}

fn invalid(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("invalid certificate: {error}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::ca::WORKER;
    use crate::ca::root::{Request, RootCa};
    use crate::tls::Credentials;

    /// Regression: old and new root have the same subject, and the old root's key was reported for certificates of the new one.
    #[test]
    fn issuer_during_a_rotation_is_the_new_root() {
        let (old, new) = (RootCa::create().unwrap(), RootCa::create().unwrap());
        let cross = old.cross_sign(&new.cert_pem).unwrap();
        let request = Request::create().unwrap();
        let hour = Duration::from_secs(3600);
        let mut chain = new.sign(&request.csr_pem, "n", WORKER, "c", hour).unwrap();
        assert!(issued_by(&chain, &new.cert_pem) && !issued_by(&chain, &old.cert_pem));
        chain.extend(cross);
        // The chain is valid under both roots.
        for root in [&old, &new] {
            let credentials = Credentials::new(&root.cert_pem, &chain, &request.key_pem).unwrap();
            let (_, public_key) = credentials.issuer;
            assert_eq!(public_key, subject_and_key(&new.cert_pem).unwrap().1);
        }
    }
}
