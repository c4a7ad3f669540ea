use std::net::SocketAddr;

use host_port::{join, split, split_optional, split_typed};
use proptest::prelude::*;

#[test]
fn hosts_lose_their_brackets_and_keep_their_zones() {
    for (text, host, port) in [
        ("a.test:80", "a.test", 80),
        (":0", "", 0),
        ("[]:080", "", 80),
        ("[::1]:65535", "::1", 65535),
        ("[fe80::1%eth0]:53", "fe80::1%eth0", 53),
        ("[a.test]:1", "a.test", 1),
    ] {
        assert_eq!(split(text), Ok((host, port)));
    }
}

#[test]
fn errors_are_those_of_go() {
    for (text, reason) in [
        ("", "missing port in address"),
        ("a", "missing port in address"),
        ("a:", "missing port in address"),
        ("[::1]", "missing port in address"),
        ("[::1]x:1", "missing port in address"),
        ("::1", "too many colons in address"),
        ("fe80::1%lo:80", "too many colons in address"),
        ("[::1]:1:2", "too many colons in address"),
        ("[::1:80", "missing ']' in address"),
        ("a[b]:80", "unexpected '[' in address"),
        ("[[a]:80", "unexpected '[' in address"),
        ("a]:80", "unexpected ']' in address"),
        ("[a]:80]", "unexpected ']' in address"),
        ("a:65536", "invalid port"),
        ("a:+1", "invalid port"),
        ("a:-0", "invalid port"),
        ("a:http", "invalid port"),
    ] {
        let error = split(text).unwrap_err().to_string();
        assert_eq!(error, format!("address {text}: {reason}"));
    }
}

#[test]
fn a_port_may_be_left_out() {
    for (text, host) in [("", ""), ("a", "a"), ("a:", "a"), ("[::1]", "::1")] {
        assert_eq!(split_optional(text), Ok((host, None)));
        assert_eq!(split_typed(text), Ok((host, None)));
    }
}

#[test]
fn only_a_typed_ipv6_address_needs_no_brackets() {
    for text in ["::", "fd00::1:2377", "fe80::1%eth0"] {
        assert_eq!(split_typed(text), Ok((text, None)));
        assert!(split_optional(text).is_err(), "{text}");
    }
    for text in ["a:b:1", "fe80::1%eth0:1", ":::1"] {
        assert!(split_typed(text).is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn what_was_joined_is_split_again(host in "[a1:.%]{0,12}", port: u16) {
        let text = join(&host, port);
        prop_assert_eq!(split(&text), Ok((host.as_str(), port)));
        prop_assert_eq!(split_typed(&text), Ok((host.as_str(), Some(port))));
    }

    #[test]
    fn socket_addresses_are_read_as_std_writes_them(address: SocketAddr) {
        let text = address.to_string();
        let (host, port) = split(&text).unwrap();
        prop_assert_eq!(port, address.port());
        prop_assert_eq!(join(host, port), text.as_str());
    }

    #[test]
    fn no_host_has_a_bracket(text in r"[a1:%\[\]]{0,8}") {
        if let Ok((host, _)) = split_typed(&text) {
            prop_assert!(!host.contains(['[', ']']));
        }
    }
}
