//! Certificates for replacing a root CA: importing a user's own CA, and cross-signing the new root with the old one.

use rcgen::{
    CertificateParams, DistinguishedName, DnType, DnValue, Issuer, KeyIdMethod, KeyPair,
    PublicKeyData as _, SubjectPublicKeyInfo,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Serialize;
use x509_parser::asn1_rs::Tag;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer as _, ParsedExtension, X509Certificate};

use super::root::{RootCa, failed, root_params, text};
use crate::certificate::error::Error;
use crate::certificate::{Leaf, is_ca, subject_and_key};

/// A certificate's extension, as in a request to an external CA.
#[derive(Serialize)]
pub(super) struct Extension {
    pub id: String,
    pub critical: bool,
    /// In hexadecimal digits
    pub value: String,
}

impl RootCa {
    /// Takes a user's own CA certificate and key. The key is empty if an external CA has it.
    pub fn import(cert_pem: &[u8], key_pem: &[u8]) -> Result<Self, Error> {
        let cert_pem = tidy(cert_pem)?;
        if !is_ca(&cert_pem)? {
            return Err(Error::Other(
                "the certificate is not a CA certificate".into(),
            ));
        }
        if key_pem.is_empty() {
            return Ok(Self {
                cert_pem,
                key_pem: Vec::new(),
            });
        }
        let key_pem = tidy(key_pem)?;
        let pair = KeyPair::from_pem(text(&key_pem)?).map_err(failed)?;
        match subject_and_key(&cert_pem)?.1 == pair.subject_public_key_info() {
            true => Ok(Self { cert_pem, key_pem }),
            false => Err(Error::Other(
                "the CA's key does not match its certificate".into(),
            )),
        }
    }

    /// Returns another root's certificate signed by this root. Nodes that trust this root then accept what the other one signs.
    pub fn cross_sign(&self, other_pem: &[u8]) -> Result<Vec<u8>, Error> {
        let key = KeyPair::from_pem(text(&self.key_pem)?).map_err(failed)?;
        let issuer = Issuer::from_ca_cert_pem(text(&self.cert_pem)?, key).map_err(failed)?;
        let mut params = root_params(&[]);
        params.not_after = Leaf::parse(other_pem)?.not_after.into();
        (params.distinguished_name, params.key_identifier_method) = name_of(other_pem)?;
        let key = SubjectPublicKeyInfo::from_der(&subject_and_key(other_pem)?.1).map_err(failed)?;
        let signed = params.signed_by(&key, &issuer).map_err(failed)?;
        check(signed.pem().into(), other_pem)
    }
}

/// Removes blank lines around a PEM text.
fn tidy(pem: &[u8]) -> Result<Vec<u8>, Error> {
    Ok(format!("{}\n", text(pem)?.trim()).into_bytes())
}

/// Returns `signed` if it has the subject and key of the root CA `other_pem`, so that it can stand in for it.
pub(super) fn check(signed: Vec<u8>, other_pem: &[u8]) -> Result<Vec<u8>, Error> {
    match subject_and_key(&signed)? == subject_and_key(other_pem)? && is_ca(&signed)? {
        true => Ok(signed),
        false => Err(Error::Other(
            "the cross-signed CA certificate has another subject than the CA itself".into(),
        )),
    }
}

/// Returns what an external CA needs to sign a root CA: a request in PEM format, the subject's common name, and the extension that
/// makes it a CA.
pub(super) fn request(root: &RootCa) -> Result<(String, String, Extension), Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = name_of(&root.cert_pem)?.0;
    let key = KeyPair::from_pem(text(&root.key_pem)?).map_err(failed)?;
    let csr = params.serialize_request(&key).map_err(failed)?;
    let der = CertificateDer::from_pem_slice(&root.cert_pem).map_err(failed)?;
    let (_, x509) = X509Certificate::from_der(&der).map_err(failed)?;
    let mut extensions = x509.extensions().iter();
    let is_ca = extensions
        .find(|extension| extension.oid == OID_X509_EXT_BASIC_CONSTRAINTS)
        .ok_or_else(|| failed("it is not a CA certificate"))?;
    let extension = Extension {
        id: is_ca.oid.to_id_string(),
        critical: is_ca.critical,
        value: hex::encode(is_ca.value),
    };
    let name = Leaf::parse(&root.cert_pem)?.subject.node_id;
    Ok((csr.pem().map_err(failed)?, name, extension))
}

/// Returns a certificate's subject, and the key identifier that certificates signed by it refer to.
fn name_of(cert_pem: &[u8]) -> Result<(DistinguishedName, KeyIdMethod), Error> {
    let der = CertificateDer::from_pem_slice(cert_pem).map_err(failed)?;
    let (_, x509) = X509Certificate::from_der(&der).map_err(failed)?;
    let mut name = DistinguishedName::new();
    for attribute in x509.subject().iter_attributes() {
        let oid = attribute.attr_type().iter();
        let oid: Vec<u64> = oid.map_or_default(Iterator::collect);
        let text = attribute.as_str().map_err(failed)?;
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().map_err(failed)?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().map_err(failed)?),
            _ => DnValue::Utf8String(text.into()),
        };
        name.push(DnType::from_oid(&oid), value);
    }
    let mut ids =
        x509.extensions()
            .iter()
            .filter_map(|extension| match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => {
                    Some(KeyIdMethod::PreSpecified(id.0.to_vec()))
                }
                _ => None,
            });
    Ok((name, ids.next().unwrap_or(KeyIdMethod::Sha256)))
}
