//! Choices of interface and address, on hosts that are described as text.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;

/// A link is its name and its addresses, each with flags after commas. `eth0` has the default route.
fn host(families: &[bool], links: &[&str]) -> Interfaces {
    let address = |text: &str| HostAddress {
        prefix: text.split(',').next().unwrap().parse().unwrap(),
        label: text.rsplit(',').next().unwrap().into(),
        is_dynamic: text.contains("dynamic"),
        is_secondary: text.contains("temporary"),
        is_deprecated: text.contains("deprecated"),
    };
    let link = |text: &&str| HostInterface {
        name: text.split(' ').next().unwrap().into(),
        addresses: text.split(' ').skip(1).map(address).collect(),
        ..HostInterface::default()
    };
    Interfaces {
        all: links.iter().map(link).collect(),
        families: families.into(),
        defaults: vec!["eth0".into()],
        route: |_| Some((Some("vpn0".into()), [10, 8, 0, 1].into())),
    }
}

fn usual(host: &Interfaces) -> Underlay {
    host.choose(&InterfaceRules::default(), PublicAddresses::default())
        .unwrap()
}

fn ips(text: &str) -> Vec<IpAddr> {
    text.split_whitespace()
        .map(|ip| ip.parse().unwrap())
        .collect()
}

#[test]
fn addresses_are_ranked_as_by_flanneld() {
    for (link, expected) in [
        ("eth0 169.254.7.7/16 10.0.0.1/24,dynamic", "10.0.0.1"),
        ("eth0 10.0.0.1/24,dynamic 10.0.1.1/24", "10.0.1.1"),
        (
            "eth0 fd00::9/128,deprecated fe80::1/64 fd00::1/64",
            "fd00::1",
        ),
        (
            "eth0 fd00::9/64,dynamic,temporary fd00::1/64,dynamic",
            "fd00::1",
        ),
    ] {
        let found = usual(&host(
            &[expected.contains(':')],
            &["vpn0 10.8.0.1/24", link],
        ));
        assert_eq!(found.sources(), ips(expected), "{link}");
        assert!(found.is_bypassed);
    }
}

#[test]
fn rules_are_tried_in_flannels_order() {
    let host = host(
        &[false],
        &[
            "lo 127.0.0.1/8",
            "eth0 10.0.0.1/24 10.0.1.1/24,eth0:1",
            "ib0 fd00::1/64",
            "ib1 192.0.2.9/24",
            "vpn0 10.8.0.1/24",
        ],
    );
    for (names, patterns, can_reach, expected) in [
        ("eth7 ib0 ib1", "^vpn", "", "192.0.2.9"),
        ("10.0.1.1", "", "", "10.0.1.1"),
        ("eth0:1", "", "", "10.0.1.1"),
        ("eth7", r"^192\.", "10.8.0.2", "192.0.2.9"),
        ("", "1$", "", "10.0.0.1"),
        ("", "^ib ^vpn", "", "10.8.0.1"),
        ("", "^ib", "", "192.0.2.9"),
        ("eth7", "", "10.8.0.2", "10.8.0.1"),
        ("eth7", "", "", ""),
    ] {
        let rules = InterfaceRules {
            names: names.split_whitespace().map(Into::into).collect(),
            patterns: patterns
                .split_whitespace()
                .map(|text| text.parse().unwrap())
                .collect(),
            can_reach: can_reach.parse().ok(),
        };
        let found = host.choose(&rules, PublicAddresses::default());
        assert_eq!(
            found.unwrap_or_default().sources(),
            ips(expected),
            "{rules:?}"
        );
    }
    for (address, must_be_local, expected) in [
        ("192.0.2.9", true, "192.0.2.9"),
        ("203.0.113.1", false, "10.0.0.1"),
        ("203.0.113.1", true, ""),
    ] {
        let public = PublicAddresses {
            v4: address.parse().ok(),
            must_be_local,
            ..PublicAddresses::default()
        };
        let found = host.choose(&InterfaceRules::default(), public);
        assert_eq!(found.unwrap_or_default().sources(), ips(expected));
    }
}

#[test]
fn a_host_follows_its_address_or_its_interface_and_nothing_else() {
    let home = usual(&host(&[false], &["eth0 10.0.0.1/24"]));
    for (links, expected) in [
        (["eth0", "eth1 10.1.0.1/24"], ""),
        (["eth0 10.0.0.99/32 169.254.7.7/16", "eth1"], ""),
        (
            ["eth0 10.0.0.99/32 10.0.0.2/24,dynamic", "eth1"],
            "10.0.0.2",
        ),
        (["eth0 10.0.0.2/24 10.0.0.1/24", "eth1"], "10.0.0.1"),
        (["eth0", "br0 10.0.0.1/24"], "10.0.0.1"),
    ] {
        let found = host(&[false], &links).successor(
            &home,
            &InterfaceRules::default(),
            PublicAddresses::default(),
        );
        assert_eq!(
            found.unwrap_or_default().sources(),
            ips(expected),
            "{links:?}"
        );
    }
}

#[test]
fn the_internal_ip_is_preferred_only_for_a_reason() {
    for (eth0, others, expected) in [
        ("eth0 203.0.113.1/32", "203.0.113.2 10.1.0.3", None),
        ("eth0 203.0.113.1/32", "", None),
        ("eth0 10.0.0.1/24 10.1.0.1/24", "10.1.0.2", None),
        ("eth0 10.0.2.15/24", "10.0.2.16", None),
        ("eth0 10.0.2.15/24", "", Some("VirtualBox")),
        ("eth0 10.0.0.1/24", "10.0.0.1", Some("another node")),
        ("eth0 203.0.113.1/32", "10.1.0.2", Some("all other nodes")),
        ("eth0 169.254.7.7/16", "", Some("link-local")),
        (
            "eth0 10.1.0.1/24,dynamic 10.1.0.99/32",
            "10.1.0.2",
            Some("floating"),
        ),
    ] {
        let host = host(&[false], &[eth0, "eth1 10.1.0.1/24"]);
        let internal = host.having(&ips("10.1.0.1")).unwrap();
        let reason = why_wrong(&usual(&host), &internal, &ips(others));
        assert_eq!(reason.is_some(), expected.is_some(), "{eth0}: {reason:?}");
        assert!(
            reason
                .unwrap_or_default()
                .contains(expected.unwrap_or_default()),
            "{eth0}"
        );
    }
}
