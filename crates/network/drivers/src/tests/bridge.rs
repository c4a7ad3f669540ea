//! Bridge networks, their endpoints and published ports.

use super::*;

#[test]
fn network_with_ipv4() {
    let mut net = network("bridge", &[]);
    net.pools = vec![pool("10.0.0.0/24", "10.0.0.1", None)];
    Bridge.validate(&net, &[]).unwrap();
    insta::assert_snapshot!(show(&Bridge.network_rows(&net, &host())));
}

#[test]
fn internal_network_without_traffic_between_containers() {
    let options = [
        ("com.docker.network.bridge.name", "lan0"),
        ("com.docker.network.bridge.enable_icc", "false"),
        ("com.docker.network.driver.mtu", "1400"),
    ];
    let mut net = network("bridge", &options);
    net.internal = true;
    net.pools = vec![
        pool("10.0.0.0/24", "10.0.0.1", None),
        pool("fd00::/64", "fd00::1", None),
    ];
    Bridge.validate(&net, &[]).unwrap();
    let rows = Bridge.network_rows(&net, &host());
    // The rules, which all networks share, are in the snapshot of `network_with_ipv4`.
    let own: Vec<_> = rows
        .into_iter()
        .filter(|r| {
            !matches!(
                r,
                Row::NftTable(_) | Row::NftChain(_) | Row::NftSet(_) | Row::NftRule(_)
            )
        })
        .chain(Bridge.endpoint_rows(
            &net,
            &endpoint("10.0.0.2/24", Some("fd00::2/64")),
            &sandbox(),
        ))
        .collect();
    insta::assert_snapshot!(show(&own));
}

#[test]
fn endpoint_with_published_ports() {
    let mut net = network("bridge", &[]);
    net.pools = vec![pool("10.0.0.0/24", "10.0.0.1", None)];
    let endpoint = endpoint("10.0.0.2/24", None);
    let port = |protocol: &str, host_ip: &str, host_port| Mapping {
        protocol: protocol.into(),
        target: 80,
        host_ip: ip(host_ip),
        host_port: Some(host_port),
        count: 1,
    };
    let ports = [
        port("tcp", "0.0.0.0", 8080),
        port("tcp", "0.0.0.0", 8081),
        port("udp", "127.0.0.1", 8080),
        port("tcp", "::", 8080),
    ];
    let mut rows = Bridge.endpoint_rows(&net, &endpoint, &sandbox());
    rows.extend(Bridge.publish_rows(&net, &endpoint, &ports));
    insta::assert_snapshot!(show(&rows));
}

/// Leaves out the rows that all bridge networks share.
fn show_own(rows: Vec<Row>) -> String {
    let shared = |row: &Row| {
        let table = matches!(row, Row::NftTable(_) | Row::NftChain(_));
        table || matches!(row, Row::NftSet(_) | Row::NftRule(_))
    };
    let rows: Vec<_> = rows.into_iter().filter(|r| !shared(r)).collect();
    show(&rows)
}

#[test]
fn gateway_modes() {
    let mut all = String::new();
    for (name, internal, options) in [
        (
            "unprotected",
            false,
            &[(
                "com.docker.network.bridge.gateway_mode_ipv4",
                "nat-unprotected",
            )][..],
        ),
        (
            "IPv4 routed, IPv6 with a source address from the options",
            false,
            &[
                ("com.docker.network.bridge.gateway_mode_ipv4", "routed"),
                ("com.docker.network.host_ipv6", "2001:db8::7"),
            ],
        ),
        (
            "trusted interfaces, without gateway address and masquerading",
            false,
            &[
                (
                    "com.docker.network.bridge.trusted_host_interfaces",
                    "eth0:eth1",
                ),
                ("com.docker.network.bridge.inhibit_ipv4", "true"),
                ("com.docker.network.bridge.enable_ip_masquerade", "false"),
            ],
        ),
        (
            "isolated",
            true,
            &[
                ("com.docker.network.bridge.gateway_mode_ipv4", "isolated"),
                ("com.docker.network.bridge.gateway_mode_ipv6", "isolated"),
            ],
        ),
        (
            "default bridge without traffic between containers",
            false,
            &[
                ("com.docker.network.bridge.default_bridge", "true"),
                ("com.docker.network.bridge.enable_icc", "false"),
                ("com.docker.network.bridge.name", "docker0"),
            ],
        ),
    ] {
        let mut net = network("bridge", options);
        net.internal = internal;
        net.pools = vec![
            pool("10.0.0.0/24", "10.0.0.1", None),
            pool("fd00::/64", "fd00::1", None),
        ];
        Bridge.validate(&net, &[]).unwrap();
        let rows = show_own(Bridge.network_rows(&net, &host()));
        all += &format!("# {name}\n{rows}\n");
        let (from, to) = (endpoint("10.0.0.2/24", None), endpoint("10.0.0.3/24", None));
        let links = Bridge.link_rows(&net, &from, &to, &[("tcp".into(), 80)]);
        all += &show_own(links);
    }
    insta::assert_snapshot!(all);
}

#[test]
fn published_port_ranges() {
    let mut net = network("bridge", &[]);
    net.pools = vec![pool("10.0.0.0/24", "10.0.0.1", None)];
    let range = |target, host_ip: &str, host_port, count| Mapping {
        protocol: "tcp".into(),
        target,
        host_ip: ip(host_ip),
        host_port,
        count,
    };
    let ports = [
        range(10_000, "0.0.0.0", Some(10_000), 16_000),
        range(10_000, "::", Some(10_000), 16_000),
        range(80, "192.0.2.7", Some(8000), 10),
        range(85, "192.0.2.8", Some(8000), 10),
        range(9000, "0.0.0.0", Some(90), 10),
        range(443, "0.0.0.0", None, 2),
    ];
    let to = endpoint("10.0.0.2/24", Some("fd00::2/64"));
    insta::assert_snapshot!(show(&Bridge.publish_rows(&net, &to, &ports)));
}

#[test]
fn host_input_rules_filter_published_ports() {
    let mut net = network("bridge", &[]);
    net.pools = vec![pool("10.0.0.0/24", "10.0.0.1", None)];
    let host = Host {
        firewall: Firewall {
            direct: true,
            accept_mark: Some((1, 0xff)),
            forward: false,
            ..Firewall::default()
        },
        ..host()
    };
    let mut rows = Bridge.network_rows(&net, &host);
    rows.extend(Bridge.input_gate_rows(&host, false, true));
    rows.sort();
    rows.dedup();
    let (with, without) = (show(&rows), show(&Bridge.network_rows(&net, &self::host())));
    let new: Vec<_> = with.lines().filter(|l| !without.contains(l)).collect();
    insta::assert_snapshot!(new.join("\n"));
}

#[test]
fn no_rules_without_firewall() {
    let mut net = network("bridge", &[]);
    net.pools = vec![pool("10.0.0.0/24", "10.0.0.1", None)];
    let host = Host {
        firewall: Firewall {
            ipv4: false,
            ..Firewall::default()
        },
        ..host()
    };
    let rows = Bridge.network_rows(&net, &host);
    assert!(!show(&rows).contains("pontoon"), "{}", show(&rows));
}

#[test]
fn forwarding_restrictions_and_a_plugins_network() {
    use crate::{Engine, Remote, forwarding_restrictions};
    let firewall = Firewall {
        ipv6: false,
        accept_mark: Some((7, 0xff)),
        ..Firewall::default()
    };
    let [mut rows, v6] = forwarding_restrictions(&firewall, Engine::Pontoon);
    assert_eq!(v6, []);
    let mut net = network("weave", &[]);
    net.pools = vec![
        pool("10.0.0.0/24", "10.0.0.1", None),
        pool("0.0.0.0/0", "0.0.0.0", None),
    ];
    rows.extend(Remote::new("weave", net.scope).network_rows(&net, &host()));
    insta::assert_snapshot!(show(&rows));
}
