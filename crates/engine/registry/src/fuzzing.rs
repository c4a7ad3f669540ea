//! Functions for the fuzz target only: parsers that have no public interface.

use crate::auth::challenge;
use crate::{Credentials, Error, Manifest, Platform};

/// Parses an answer as everything that it could be. Returns the digests of a manifest.
pub fn answer(data: &[u8]) -> Vec<String> {
    let status = reqwest::StatusCode::NOT_FOUND;
    let _ = Error::from_answer(status, data).for_image("app", "app:1");
    if let Ok(text) = std::str::from_utf8(data) {
        let _ = challenge(std::iter::once(text));
        let _ = Credentials::from_header(text);
        let _ = Platform::parse(text);
    }
    match Manifest::parse(data) {
        Ok(Manifest::Index(manifests)) => {
            let _ = Platform::host().choose(manifests.clone());
            manifests.into_iter().map(|m| m.digest).collect()
        }
        Ok(Manifest::Image { config, layers }) => {
            let all = std::iter::once(config).chain(layers);
            all.map(|blob| blob.digest).collect()
        }
        Err(_) => Vec::new(),
    }
}
