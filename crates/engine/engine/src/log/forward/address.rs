//! Parses addresses such as `tcp://host:514`.

use engine_types::{Error, Result};

/// Splits `tcp://host:514` at the `://`. The scheme is empty if there is none.
pub(crate) fn split_scheme(address: &str) -> (&str, &str) {
    address.split_once("://").unwrap_or(("", address))
}

/// Checks `host`, `host:514` or `[::1]:514`, and adds the port if it is missing.
pub(crate) fn with_port(host: &str, default: u16) -> Result<String> {
    let invalid = || Error::invalid(format!("invalid address: '{host}'"));
    let port = match host.rsplit_once(':') {
        Some((_, rest)) if !rest.ends_with(']') => Some(rest),
        _ => None,
    };
    let name = port.map_or(host, |port| &host[..host.len() - port.len() - 1]);
    let bracketed = name.starts_with('[') && name.ends_with(']');
    if name.contains(['/', '@']) || (name.contains(':') && !bracketed) {
        return Err(invalid());
    }
    match port {
        None => Ok(format!("{name}:{default}")),
        Some(port) => {
            let port: u16 = port.parse().map_err(|_| invalid())?;
            Ok(format!("{name}:{port}"))
        }
    }
}
