//! Addresses of plugins, as written in specification files.

use std::fmt::{self, Display, Formatter};
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Unix(PathBuf),
    Tcp { host: String, port: u16, tls: bool },
}

impl Address {
    /// Parses `unix:///path`, `tcp://host:port`, `http://…` or `https://…`. A path after host and port is ignored.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = || format!("invalid plugin address: {text:.100}");
        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        let tls = match scheme {
            "unix" if rest.starts_with('/') && !rest.contains('\0') => {
                return Ok(Self::Unix(rest.into()));
            }
            "tcp" | "http" => false,
            "https" => true,
            _ => return Err(invalid()),
        };
        let authority = rest.split('/').next().unwrap_or_default();
        let (host, port) = host_port::split_optional(authority).map_err(|_| invalid())?;
        let port = port.unwrap_or(if tls { 443 } else { 80 });
        let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':');
        match !host.is_empty() && host.chars().all(is_valid) {
            true => Ok(Self::Tcp {
                host: host.to_string(),
                port,
                tls,
            }),
            false => Err(invalid()),
        }
    }
}

impl Display for Address {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp { host, port, tls } => {
                let scheme = if *tls { "https" } else { "tcp" };
                write!(f, "{scheme}://{}", host_port::join(host, *port))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_and_formatted() {
        for (text, expected) in [
            ("unix:///run/x.sock", "unix:///run/x.sock"),
            ("tcp://127.0.0.1:8080", "tcp://127.0.0.1:8080"),
            ("http://host", "tcp://host:80"),
            ("https://host/plugin", "https://host:443"),
            ("https://[::1]:1/x", "https://[::1]:1"),
            ("tcp://[::1]", "tcp://[::1]:80"),
        ] {
            assert_eq!(Address::parse(text).unwrap().to_string(), expected);
        }
        for invalid in [
            "",
            "x",
            "unix://x",
            "ftp://x",
            "tcp://",
            "tcp://x:y",
            "tcp://a b:1",
            "tcp://:1",
        ] {
            assert!(Address::parse(invalid).is_err(), "{invalid}");
        }
    }
}
