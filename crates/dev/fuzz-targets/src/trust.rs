//! The certificates that a client shows to the API's TLS server.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;

/// A CA that has the name of the corpus's root, and has signed nothing but itself.
const UNUSED_CA: &[u8] = include_bytes!("unused_ca.der");
const SEPARATOR: &[u8] = b"\n--\n";
/// A time in 2033, at which the corpus's certificates are valid.
const NOW: Duration = Duration::from_secs(2_000_000_000);

/// Takes certificates in DER, the leaf first, with separators between them.
pub fn chain(data: &[u8]) {
    // A root's own signature is not checked, so its mutated extensions reach the rules.
    leads_to_its_last(data);
    let chain = certificates(data);
    assert!(!is_accepted(&chain, UNUSED_CA) || *chain[0] == *UNUSED_CA);
}

pub fn leads_to_its_last(data: &[u8]) -> bool {
    let chain = certificates(data);
    is_accepted(&chain, chain.last().unwrap())
}

fn is_accepted(chain: &[CertificateDer<'_>], root: &[u8]) -> bool {
    let now = UnixTime::since_unix_epoch(NOW);
    trust::Clients::new(vec![root.to_vec().into()]).is_ok_and(|clients| {
        clients
            .verify_client_cert(&chain[0], &chain[1..], now)
            .is_ok()
    })
}

fn certificates(mut data: &[u8]) -> Vec<CertificateDer<'_>> {
    let mut all = Vec::new();
    while let Some(end) = data
        .windows(SEPARATOR.len())
        .position(|bytes| bytes == SEPARATOR)
    {
        all.push(data[..end].into());
        data = &data[end + SEPARATOR.len()..];
    }
    all.push(data.into());
    all
}
