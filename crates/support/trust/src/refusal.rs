//! The reason why a certificate is refused, on its way through rustls to the log.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use rustls::{CertificateError, OtherError};
use x509_parser::prelude::{X509Certificate, X509Name};

#[derive(Debug)]
pub(crate) struct Refusal(pub String);

impl Refusal {
    pub fn of(certificate: &X509Certificate<'_>, why: impl fmt::Display) -> Self {
        Self(format!(
            "certificate {} {why}",
            quoted(certificate.subject())
        ))
    }
}

/// Returns the common name, shortened and escaped, because a stranger may have chosen it.
pub(crate) fn quoted(name: &X509Name<'_>) -> String {
    let common = name.iter_common_name().find_map(|name| name.as_str().ok());
    let short: String = common.unwrap_or_default().chars().take(64).collect();
    format!("{short:?}")
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Refusal {}

impl From<Refusal> for rustls::Error {
    fn from(refusal: Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// Returns why this side has refused the peer's certificate, if a handshake has failed for that.
pub fn why_refused(mut error: &(dyn Error + 'static)) -> Option<String> {
    while let Some(outer) = error.downcast_ref::<io::Error>() {
        error = outer.get_ref()?;
    }
    match error.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::Other(why)) => Some(why.to_string()),
        rustls::Error::InvalidCertificate(why) => Some(why.to_string()),
        _ => None,
    }
}
