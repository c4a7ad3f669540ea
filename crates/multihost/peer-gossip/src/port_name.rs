//! The PROXY header that a service wants, carried in the name of its port.
//!
//! Docker's nodes pass on a port's name unchanged, but not `pontoon.*` labels. The name is also part of a task's spec,
//! so a changed label replaces the tasks: each one receives the header that it was started for.

use peers::ProxyHeader;

/// Separates a port's name from the version of the header.
const SEPARATOR: &str = ";pontoon.proxy=";

pub fn with_proxy(name: &str, proxy: Option<ProxyHeader>) -> String {
    match proxy {
        Some(proxy) => format!("{name}{SEPARATOR}{proxy}"),
        None => name.to_owned(),
    }
}

/// Returns the name that the user gave the port, and the version of the header as text: another node may send one that this
/// node does not know.
pub fn split(name: &str) -> (&str, Option<&str>) {
    match name.rsplit_once(SEPARATOR) {
        Some((name, version)) => (name, Some(version)),
        None => (name, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_version_is_split_from_the_port_name() {
        assert_eq!(
            split(&with_proxy("web", Some(ProxyHeader::V2))),
            ("web", Some("v2"))
        );
        assert_eq!(split(&with_proxy("web", None)), ("web", None));
    }
}
