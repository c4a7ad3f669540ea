//! Small grammars of Go and Docker that several crates read. Each gives Docker's result, or refuses the text.

mod regexp;
mod time;

use std::net::IpAddr;

pub use regexp::regexps;
pub use time::{parse_duration, parse_instant, parse_unix_time};

use crate::{Error, Result};

/// Parses like Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses the `name:address` or `name=address` of `--add-host`. The address is `None` for `host-gateway`.
pub fn parse_extra_host(text: &str) -> Result<(&str, Option<IpAddr>)> {
    let is_name = |name: &str| !name.is_empty() && !name.contains(char::is_control);
    let (name, address) = text
        .split_once([':', '='])
        .filter(|(name, _)| is_name(name))
        .ok_or_else(|| Error::invalid(format!("bad format for add-host: {text:?}")))?;
    if address == "host-gateway" {
        return Ok((name, None));
    }
    let bare = address.strip_circumfix('[', ']').unwrap_or(address);
    let invalid = |_| Error::invalid(format!("invalid IP address in add-host: {address:?}"));
    Ok((name, Some(bare.parse().map_err(invalid)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extra_host_has_a_name_and_an_address() {
        let loopback = Some("::1".parse().unwrap());
        for text in ["db:::1", "db=::1", "db:[::1]"] {
            assert_eq!(parse_extra_host(text), Ok(("db", loopback)), "{text}");
        }
        assert_eq!(parse_extra_host("up:host-gateway"), Ok(("up", None)));
        for text in ["db", "db:", ":1.1.1.1", "db:other", "a\nb:1.1.1.1"] {
            assert!(parse_extra_host(text).is_err(), "{text}");
        }
    }
}
