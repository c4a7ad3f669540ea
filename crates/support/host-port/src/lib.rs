//! Splits and joins `host:port` by the rules of Go's `net.SplitHostPort`, and with its errors.
//!
//! A host comes without its brackets and with its zone: `[fe80::1%eth0]:53` has the host `fe80::1%eth0`. It may be empty, and is not
//! checked further, because it may be an address, a DNS name or an interface. Unlike in Go, a port has to be a number.
#![forbid(unsafe_code)]

use std::io;
use std::net::Ipv6Addr;

const MISSING_PORT: &str = "missing port in address";
const TOO_MANY_COLONS: &str = "too many colons in address";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("address {address}: {reason}")]
pub struct Error {
    address: String,
    reason: &'static str,
}

impl Error {
    fn new(address: &str, reason: &'static str) -> Self {
        let address = address.to_owned();
        Self { address, reason }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

/// Splits `host:port` or `[host]:port`.
pub fn split(text: &str) -> Result<(&str, u16), Error> {
    let (host, port) = split_optional(text)?;
    let port = port.ok_or_else(|| Error::new(text, MISSING_PORT))?;
    Ok((host, port))
}

/// Splits the host of a URL, whose port may be missing or empty. An IPv6 address needs brackets.
pub fn split_optional(text: &str) -> Result<(&str, Option<u16>), Error> {
    let refuse = |reason| Error::new(text, reason);
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let parts = rest.split_once(']');
            let (host, rest) = parts.ok_or_else(|| refuse("missing ']' in address"))?;
            if !rest.is_empty() && !rest.starts_with(':') {
                return Err(refuse(MISSING_PORT));
            }
            (host, rest.trim_prefix(':'))
        }
        None => text.split_once(':').unwrap_or((text, "")),
    };
    if port.contains(':') {
        return Err(refuse(TOO_MANY_COLONS));
    }
    if host.contains('[') || port.contains('[') {
        return Err(refuse("unexpected '[' in address"));
    }
    if host.contains(']') || port.contains(']') {
        return Err(refuse("unexpected ']' in address"));
    }
    if port.is_empty() {
        return Ok((host, None));
    }
    match port.parse() {
        Ok(number) if !port.starts_with('+') => Ok((host, Some(number))),
        _ => Err(refuse("invalid port")),
    }
}

/// Splits a host that a user types on its own. It is like [`split_optional`], but an IPv6 address without a port needs no brackets.
pub fn split_typed(text: &str) -> Result<(&str, Option<u16>), Error> {
    let (address, zone) = text.split_once('%').unwrap_or((text, ""));
    if address.parse::<Ipv6Addr>().is_ok() && !zone.contains([':', '[', ']']) {
        return Ok((text, None));
    }
    split_optional(text)
}

/// Joins a host and a port, with brackets around an IPv6 address.
pub fn join(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}
