//! The rows of each backend, as text.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;

/// A host with the address 192.0.2.1 and the subnet 10.5.1.0/24.
fn site(config: &str) -> Result<Site, SiteError> {
    let underlay = Underlay {
        link: "eth0".into(),
        mtu: 1500,
        addresses: vec![
            "192.0.2.1/24".parse().unwrap(),
            "fd99::1/64".parse().unwrap(),
        ],
        ..Underlay::default()
    };
    let dir = std::env::temp_dir().join(format!("subnet-key-{}", std::process::id()));
    let key = KeyPair::load(&dir).unwrap();
    let _ = std::fs::remove_file(dir);
    let config = NetworkConfig::parse(config).unwrap();
    let local = Local {
        is_first: true,
        underlay,
        public: PublicAddresses::default(),
        key: Some(key),
        macs: [None; 2],
    };
    Site::new(config, local)
}

fn texts(rows: &[Row]) -> Vec<String> {
    rows.iter().map(ToString::to_string).collect()
}

fn check(config: &str, own: &str, other: (&str, &str), expected: &[&str]) {
    let site = site(config).unwrap();
    let mut rows = texts(&site.own_rows(Subnets::parse(own).unwrap()));
    let lease = Lease::parse(other.0, other.1).unwrap();
    rows.extend(texts(
        &site.peer_rows(&lease, |_| Some("eth0".into())).unwrap(),
    ));
    assert_eq!(rows, expected);
}

#[test]
fn vxlan_needs_three_entries_for_each_host() {
    check(
        r#"{"Network":"10.5.0.0/16","Backend":{"Type":"vxlan"}}"#,
        "10.5.1.0-24",
        (
            "10.5.2.0-24",
            r#"{"PublicIP":"192.0.2.2","BackendType":"vxlan","BackendData":{"VtepMAC":"7e:75:3c:5a:50:dd"}}"#,
        ),
        &[
            "link flannel.1 type vxlan id 1 dstport 8472 local 192.0.2.1 address 02:66:c0:00:02:01 mtu 1450",
            "address 10.5.1.0/32 dev flannel.1",
            "neighbour 10.5.2.0 lladdr 7e:75:3c:5a:50:dd dev flannel.1",
            "fdb 7e:75:3c:5a:50:dd dev flannel.1 dst 192.0.2.2",
            "route 10.5.2.0/24 via 10.5.2.0 dev flannel.1 onlink",
        ],
    );
}

#[test]
fn hosts_on_the_same_link_get_plain_routes() {
    let other = r#"{"PublicIP":"192.0.2.2","PublicIPv6":"fd99::2","BackendType":"host-gw"}"#;
    check(
        r#"{"Network":"10.5.0.0/16","EnableIPv6":true,"IPv6Network":"fc00::/48","Backend":{"Type":"host-gw"}}"#,
        "10.5.1.0-24&fc00:0:0:1::-64",
        ("10.5.2.0-24&fc00:0:0:2::-64", other),
        &[
            "route 10.5.2.0/24 via 192.0.2.2 dev eth0",
            "route fc00:0:0:2::/64 via fd99::2 dev eth0",
        ],
    );
    let config = r#"{"Network":"10.5.0.0/16","Backend":{"Type":"vxlan","DirectRouting":true}}"#;
    let site = site(config).unwrap();
    let lease = Lease::parse("10.5.2.0-24", &other.replace("host-gw", "vxlan")).unwrap();
    assert_eq!(
        texts(&site.peer_rows(&lease, |_| Some("eth0".into())).unwrap()),
        ["route 10.5.2.0/24 via 192.0.2.2 dev eth0"]
    );
}

#[test]
fn udp_needs_a_process_that_knows_all_hosts() {
    let config = r#"{"Network":"10.5.0.0/16"}"#;
    // Other backends leave their name in the lease; that does not matter here.
    let other = (
        "10.5.2.0-24",
        r#"{"PublicIP":"192.0.2.2","BackendType":"vxlan"}"#,
    );
    check(
        config,
        "10.5.1.0-24",
        other,
        &[
            "link flannel0 type tun mtu 1472",
            "address 10.5.1.0/32 dev flannel0",
            "route 10.5.0.0/16 dev flannel0",
        ],
    );
    let lease = Lease::parse(other.0, other.1).unwrap();
    let tunnel = site(config).unwrap().tunnel([&lease].into_iter()).unwrap();
    assert_eq!(
        (tunnel.device.as_str(), tunnel.listen.to_string()),
        ("flannel0", "192.0.2.1:8285".into())
    );
    let tunnel::Framing::Plain(plain) = tunnel.framing else {
        panic!("encrypted")
    };
    let routes: Vec<String> = plain
        .routes
        .iter()
        .map(|(subnet, host)| format!("{subnet} {host}"))
        .collect();
    assert_eq!(routes, ["10.5.2.0/24 192.0.2.2:8285"]);
}

#[test]
fn ipip_and_wireguard() {
    check(
        r#"{"Network":"10.5.0.0/16","Backend":{"Type":"ipip"}}"#,
        "10.5.1.0-24",
        (
            "10.5.2.0-24",
            r#"{"PublicIP":"203.0.113.2","BackendType":"ipip"}"#,
        ),
        &[
            "link flannel.ipip type ipip local 192.0.2.1 mtu 1480",
            "address 10.5.1.0/32 dev flannel.ipip",
            "route 10.5.2.0/24 via 203.0.113.2 dev flannel.ipip onlink",
        ],
    );
    let data = r#"{"PublicKey":"3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08=","Port":51820}"#;
    let other =
        format!(r#"{{"PublicIP":"203.0.113.2","BackendType":"wireguard","BackendData":{data}}}"#);
    check(
        r#"{"Network":"10.5.0.0/16","Backend":{"Type":"wireguard"}}"#,
        "10.5.1.0-24",
        ("10.5.2.0-24", &other),
        &[
            "link flannel-wg type wireguard mtu 1420",
            "wireguard flannel-wg listen-port 51820",
            "address 10.5.1.0/32 dev flannel-wg",
            "route 10.5.0.0/16 dev flannel-wg",
            "wireguard flannel-wg peer endpoint 203.0.113.2:51820 allowed-ips 10.5.2.0/24",
        ],
    );
}

#[test]
fn firewall_translates_what_leaves_the_network() {
    let firewall = Firewall {
        masquerade: true,
        accept_mark: Some(7),
        ..Firewall::default()
    };
    let config = NetworkConfig::parse(r#"{"Network":"10.5.0.0/16"}"#).unwrap();
    let rows = texts(&firewall.rows(
        &config,
        Subnets::parse("10.5.1.0-24").unwrap(),
        "subnet",
        &[],
    ));
    let rules: Vec<&str> = rows
        .iter()
        .filter_map(|row| row.split_once("rule "))
        .map(|(_, rule)| rule)
        .collect();
    assert_eq!(rules.len(), 5, "{rows:#?}");
    assert!(
        rules[0].contains("ip saddr 10.5.0.0/16 ip saddr != 10.5.1.0/24 ip daddr 10.5.1.0/24"),
        "{rules:#?}"
    );
}

#[test]
fn what_cannot_work_is_refused() {
    let error = |config| site(config).unwrap_err().to_string();
    assert_eq!(
        error(
            r#"{"EnableIPv6":true,"Network":"10.5.0.0/16","IPv6Network":"fc00::/48","Backend":{"Type":"ipip"}}"#
        ),
        "backend ipip carries only IPv4: set EnableIPv6 to false, or use vxlan"
    );
    assert_eq!(
        error(r#"{"Network":"10.5.0.0/16","Backend":{"Type":"wireguard","PSK":"x"}}"#),
        "PSK in the network configuration is no WireGuard key: make one with wg genpsk"
    );
    let site = site(r#"{"Network":"10.5.0.0/16","Backend":{"Type":"vxlan"}}"#).unwrap();
    let lease = Lease::parse(
        "10.5.2.0-24",
        r#"{"PublicIP":"192.0.2.2","BackendType":"host-gw"}"#,
    )
    .unwrap();
    assert_eq!(
        site.peer_rows(&lease, |_| Some("eth0".into())),
        Err(PeerError::Backend("host-gw".into()))
    );
}

#[test]
fn containers_keep_the_mtu_of_flanneld_or_of_an_earlier_release() {
    let config = r#"{"Network":"10.5.0.0/16","EnableIPv6":true,"IPv6Network":"fc00::/48","Backend":{"Type":"vxlan"}}"#;
    let site = site(config).unwrap();
    assert_eq!(
        [1450, 1430, 8950].map(|previous| site.mtu_after(previous)),
        [1450, 1430, 1450]
    );
}

#[test]
fn no_route_replaces_that_of_the_underlay() {
    std::assert_matches!(
        site(r#"{"Network":"192.0.2.0/24"}"#),
        Err(SiteError::Underlay(..))
    );
    let site = site(r#"{"Network":"192.0.0.0/16","Backend":{"Type":"host-gw"}}"#).unwrap();
    let rows = |name| {
        let lease = Lease::parse(name, r#"{"PublicIP":"192.0.2.2","BackendType":"host-gw"}"#);
        site.peer_rows(&lease.unwrap(), |_| None)
            .map(|rows| rows.len())
    };
    assert_eq!(rows("192.0.3.0-24"), Ok(1));
    assert_eq!(
        rows("192.0.2.0-24"),
        Err(PeerError::Underlay("eth0".into()))
    );
}
