//! Finds a chain from a peer's certificate to a trusted one, by the rules of `Certificate.Verify`
//! in Go's `crypto/x509`.

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{
    ParsedExtension, X509Certificate, X509Extension, X509Version, parse_x509_certificate,
};

use crate::name_constraints;
use crate::refusal::{Refusal, quoted};
use crate::signature::is_signed_by;

/// Bounds the time and the depth of a search through the certificates that a stranger has sent.
const MAX_SIGNATURES: usize = 32;

#[derive(Clone, Copy)]
pub enum Purpose {
    Client,
    Server,
}

/// Checks everything but the peer's name, and that the peer has the key.
pub fn verify(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Refusal> {
    let intermediates: Result<Vec<_>, _> = intermediates.iter().map(|der| parse(der)).collect();
    let search = Search {
        // As in Go, a malformed root does not spoil the others.
        roots: roots.iter().filter_map(|der| parse(der).ok()).collect(),
        intermediates: intermediates?,
        purpose,
        now,
    };
    let parsed = parse(leaf)?;
    search.check(&parsed)?;
    if roots.contains(leaf) {
        return Ok(());
    }
    search.find_root(&parsed, &[], &mut 0)
}

pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Refusal> {
    let Ok(([], certificate)) = parse_x509_certificate(der) else {
        return Err(Refusal("a certificate is malformed".into()));
    };
    let fits_version = match certificate.version() {
        X509Version::V1 | X509Version::V2 => certificate.extensions().is_empty(),
        version => version == X509Version::V3,
    };
    if !fits_version
        || certificate.signature != certificate.signature_algorithm
        || certificate.signature_value.unused_bits != 0
        || certificate.extensions_map().is_err()
    {
        return Err(Refusal::of(&certificate, "is malformed"));
    }
    Ok(certificate)
}

struct Search<'a> {
    roots: Vec<X509Certificate<'a>>,
    intermediates: Vec<X509Certificate<'a>>,
    purpose: Purpose,
    now: UnixTime,
}

impl Search<'_> {
    /// Tries each possible issuer of `child`. `below` is the chain that has led to `child`.
    fn find_root(
        &self,
        child: &X509Certificate<'_>,
        below: &[&X509Certificate<'_>],
        signatures: &mut usize,
    ) -> Result<(), Refusal> {
        let chain = [below, &[child]].concat();
        let roots = self.roots.iter().map(|root| (root, true));
        let intermediates = self.intermediates.iter().map(|other| (other, false));
        let mut first_refusal = None;
        for (issuer, is_root) in roots.chain(intermediates) {
            let is_in_chain = chain.iter().any(|used| used.as_raw() == issuer.as_raw());
            if is_in_chain || issuer.subject().as_raw() != child.issuer().as_raw() {
                continue;
            }
            *signatures += 1;
            if *signatures > MAX_SIGNATURES {
                return Err(Refusal::of(child, "has too many possible issuers"));
            }
            let mut result = check_signature(child, issuer)
                .and_then(|()| self.check(issuer))
                .and_then(|()| check_authority(issuer, is_root, &chain));
            if result.is_ok() && !is_root {
                result = self.find_root(issuer, &chain, signatures);
            }
            let Err(refusal) = result else {
                return Ok(());
            };
            first_refusal.get_or_insert(refusal);
        }
        let unknown = format!("is signed by the unknown CA {}", quoted(child.issuer()));
        Err(first_refusal.unwrap_or_else(|| Refusal::of(child, unknown)))
    }

    /// Checks the rules for every certificate of a chain, the root included.
    fn check(&self, certificate: &X509Certificate<'_>) -> Result<(), Refusal> {
        let refuse = |why: &str| Err(Refusal::of(certificate, why));
        let validity = certificate.validity();
        let now = self.now.as_secs().try_into().unwrap_or(i64::MAX);
        if now < validity.not_before.timestamp() {
            return refuse(&format!("is not valid before {}", validity.not_before));
        }
        if now > validity.not_after.timestamp() {
            return refuse(&format!("expired on {}", validity.not_after));
        }
        if !certificate.extensions().iter().all(is_supported) {
            return refuse("has an unsupported critical extension");
        }
        let usage = match certificate.extended_key_usage() {
            Ok(Some(usage)) if !usage.value.any => usage.value,
            Ok(_) => return Ok(()),
            Err(_) => return refuse("has a malformed extended key usage"),
        };
        match self.purpose {
            Purpose::Client if !usage.client_auth => {
                refuse("lacks the extended key usage clientAuth")
            }
            Purpose::Server if !usage.server_auth => {
                refuse("lacks the extended key usage serverAuth")
            }
            _ => Ok(()),
        }
    }
}

fn check_signature(
    child: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), Refusal> {
    if is_signed_by(child, issuer) {
        return Ok(());
    }
    let why = format!(
        "has no valid signature of {}: it was made with another key, with SHA-1 or MD5, or with \
         RSA below 2048 bits",
        quoted(issuer.subject())
    );
    Err(Refusal::of(child, why))
}

/// Checks that `issuer` may stand above `chain`, which begins with the leaf.
fn check_authority(
    issuer: &X509Certificate<'_>,
    is_root: bool,
    chain: &[&X509Certificate<'_>],
) -> Result<(), Refusal> {
    let refuse = |why: &str| Err(Refusal::of(issuer, why));
    // Before version 3, a certificate cannot say that it is a CA's. Only the user can.
    let is_old_root = is_root && issuer.version() != X509Version::V3;
    if !issuer.is_ca() && !is_old_root {
        return refuse("has signed another, but is not a CA");
    }
    let usage = issuer.key_usage();
    if !usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign())) {
        return refuse("has signed another, but lacks the key usage keyCertSign");
    }
    if let Ok(Some(constraints)) = issuer.basic_constraints()
        && let Some(limit) = constraints.value.path_len_constraint
        && chain.len() - 1 > limit as usize
    {
        return refuse("has more CAs below it than its path length allows");
    }
    if !name_constraints::allow(issuer, chain) {
        return refuse("has name constraints that forbid a name below it");
    }
    Ok(())
}

fn is_supported(extension: &X509Extension<'_>) -> bool {
    !extension.critical
        || matches!(
            extension.parsed_extension(),
            ParsedExtension::BasicConstraints(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::CRLDistributionPoints(_)
                | ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::KeyUsage(_)
                | ParsedExtension::NameConstraints(_)
                | ParsedExtension::SubjectAlternativeName(_)
        )
}
