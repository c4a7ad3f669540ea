//! Parses addresses such as `tcp://host:514`.

use engine_types::{Error, Result};

/// Splits `tcp://host:514` at the `://`. The scheme is empty if there is none.
pub(crate) fn split_scheme(address: &str) -> (&str, &str) {
    address.split_once("://").unwrap_or(("", address))
}

/// Splits `host`, `host:514` or `[::1]:514`, as they stand in a URL.
pub(crate) fn host_and_port(text: &str, default_port: u16) -> Result<(String, u16)> {
    if text.contains(['/', '@']) {
        return Err(Error::invalid(format!("invalid address: '{text}'")));
    }
    let (host, port) = host_port::split_optional(text).map_err(Error::invalid)?;
    // A URL escapes the percent sign before a zone.
    Ok((host.replacen("%25", "%", 1), port.unwrap_or(default_port)))
}
