//! Reads PEM files. Errors name the file.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// Reads at least one certificate.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_file_iter(file).map_err(in_file(file))?;
    let found: Vec<_> = found.collect::<Result<_, _>>().map_err(in_file(file))?;
    if found.is_empty() {
        return Err(in_file(file)("contains no certificate"));
    }
    Ok(found)
}

pub fn in_file<E: std::fmt::Display>(file: &Path) -> impl Fn(E) -> String {
    move |error| format!("{}: {error}", file.display())
}
