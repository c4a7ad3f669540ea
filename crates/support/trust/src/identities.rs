//! Chooses among a client's certificates.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::files::{certificates, in_file};

/// Shows the first certificate from an authority that the server names, as Go does, or else the first of all.
#[derive(Debug)]
pub struct Identities(Vec<Arc<SingleCertAndKey>>);

impl Identities {
    /// Reads the PEM files of certificates and their keys.
    pub fn read(files: &[(PathBuf, PathBuf)]) -> Result<Self, String> {
        let all = files
            .iter()
            .map(|(certificate, key)| read_identity(certificate, key));
        all.collect::<Result<_, _>>().map(Self)
    }
}

/// Reads its files again for each handshake, as etcd's client does, so that a renewed certificate needs no restart.
#[derive(Debug)]
pub(crate) struct Renewable {
    certificate: PathBuf,
    key: PathBuf,
    /// It serves while a renewal has replaced only one of the files.
    last_read: Mutex<Arc<SingleCertAndKey>>,
}

impl Renewable {
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, String> {
        Ok(Self {
            last_read: Mutex::new(read_identity(certificate, key)?),
            certificate: certificate.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl ResolvesClientCert for Renewable {
    fn resolve(
        &self,
        authorities: &[&[u8]],
        schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        let mut last_read = self.last_read.lock().ok()?;
        if let Ok(present) = read_identity(&self.certificate, &self.key) {
            *last_read = present;
        }
        last_read.resolve(authorities, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn read_identity(certificate: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>, String> {
    let chain = certificates(certificate)?;
    let private = PrivateKeyDer::from_pem_file(key).map_err(in_file(key))?;
    identity(chain, certificate, private).map_err(in_file(key))
}

/// Pairs a key with a certificate of any version, and checks that they belong together. Errors name
/// `file`, from which the chain was read.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    file: &Path,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<SingleCertAndKey>, String> {
    let private = default_provider().key_provider.load_private_key(key);
    let private = private.map_err(|error| error.to_string())?;
    let own = chain.first().ok_or("it has no certificate")?;
    let (_, own) = x509_parser::parse_x509_certificate(own).map_err(in_file(file))?;
    let public = private.public_key();
    if public.is_some_and(|public| *public != *own.public_key().raw) {
        return Err(format!("it is not the key of {}", file.display()));
    }
    Ok(Arc::new(CertifiedKey::new(chain, private).into()))
}

impl ResolvesClientCert for Identities {
    fn resolve(
        &self,
        authorities: &[&[u8]],
        schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        let all = self
            .0
            .iter()
            .filter_map(|own| own.resolve(authorities, schemes));
        let usable = all.filter(|own| own.key.choose_scheme(schemes).is_some());
        usable.min_by_key(|own| !is_issued_by(own, authorities))
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

fn is_issued_by(own: &CertifiedKey, authorities: &[&[u8]]) -> bool {
    let mut chain = own
        .cert
        .iter()
        .flat_map(|der| x509_parser::parse_x509_certificate(der));
    chain.any(|(_, certificate)| authorities.contains(&certificate.issuer().as_raw()))
}
