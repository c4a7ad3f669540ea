//! Overlay networks: links, peers on other hosts, and service addresses.

use netstate::ethtool::Offload;

use super::*;

#[test]
fn two_subnets() {
    let mut net = network("overlay", &[("com.docker.network.driver.mtu", "9000")]);
    net.scope = Scope::Swarm;
    net.vxlan_port = 4789;
    net.pools = vec![
        pool("10.0.1.0/24", "10.0.1.1", Some(4097)),
        pool("10.0.2.0/24", "10.0.2.1", Some(4098)),
    ];
    Overlay.validate(&net, &[]).unwrap();
    let peer = RemoteEndpoint::container(
        ["10.0.2.9/24".parse().unwrap()],
        Mac([0x02, 0x42, 10, 0, 2, 9]),
        ip("192.0.2.2"),
    );
    let mut rows = Overlay.network_rows(&net, &host());
    rows.extend(Overlay.endpoint_rows(&net, &endpoint("10.0.1.5/24", None), &sandbox()));
    rows.extend(Overlay.peer_rows(&net, &peer, &ip("10.0.2.9").into(), &host()));
    insta::assert_snapshot!(show(&rows));
}

/// Both families share the bridge and VXLAN device of the IPv4 subnet.
#[test]
fn ipv4_and_ipv6() {
    let mut net = network("overlay", &[]);
    net.enable_ipv6 = true;
    net.pools = vec![
        pool("fd61::/64", "fd61::1", None),
        pool("10.0.1.0/24", "10.0.1.1", Some(4097)),
    ];
    Overlay.validate(&net, &[]).unwrap();
    let peer = RemoteEndpoint::container(
        [
            "10.0.1.9/24".parse().unwrap(),
            "fd61::9/64".parse().unwrap(),
        ],
        Mac([0x02, 0x42, 10, 0, 1, 9]),
        ip("192.0.2.2"),
    );
    let mut rows = Overlay.network_rows(&net, &host());
    rows.extend(Overlay.endpoint_rows(
        &net,
        &endpoint("10.0.1.5/24", Some("fd61::5/64")),
        &sandbox(),
    ));
    for destination in &peer.destinations {
        rows.extend(Overlay.peer_rows(&net, &peer, destination, &host()));
    }
    let mut task = endpoint("10.0.1.5/24", Some("fd61::5/64"));
    task.service = Some(peers::ServiceBinding {
        virtual_ip: "10.0.1.2".into(),
        virtual_ip_v6: "fd61::2".into(),
        ..Default::default()
    });
    let service = cnm::model::Service {
        address: ip("fd61::2"),
        policy: netstate::BalancePolicy::Random,
        backends: [(ip("fd61::5"), true), (ip("fd61::6"), true)].into(),
    };
    let parts = [
        rows,
        task_rows(&net, &task),
        Overlay.service_client_rows(&net, &sandbox()),
        Overlay.service_rows(&net, &service, &host()),
    ];
    insta::assert_snapshot!(parts.map(|rows| show(&rows)).join("\n\n"));
    net.options
        .insert("com.docker.network.driver.mtu".into(), "1329".into());
    assert_eq!(
        Overlay.validate(&net, &[]).unwrap_err().message,
        "network net: an MTU of 1329 leaves 1279 bytes inside the tunnel, and IPv6 needs 1280"
    );
}

#[test]
fn ipv6_only() {
    let mut net = network("overlay", &[]);
    (net.enable_ipv4, net.enable_ipv6) = (false, true);
    net.pools = vec![pool("fd61::/64", "fd61::1", Some(4097))];
    Overlay.validate(&net, &[]).unwrap();
    let peer = RemoteEndpoint::container(
        ["fd61::9/64".parse().unwrap()],
        cnm::model::endpoint_mac(Some(ip("fd61::9")), ""),
        ip("192.0.2.2"),
    );
    let mac = cnm::model::endpoint_mac(Some(ip("fd61::5")), "");
    let mut task = ipv6_endpoint("fd61::5/64", mac);
    task.service = Some(peers::ServiceBinding {
        virtual_ip_v6: "fd61::2".into(),
        ..Default::default()
    });
    let service = cnm::model::Service {
        address: ip("fd61::2"),
        policy: netstate::BalancePolicy::Random,
        backends: [(ip("fd61::5"), true)].into(),
    };
    let parts = [
        Overlay.network_rows(&net, &host()),
        task_rows(&net, &task),
        Overlay.peer_rows(&net, &peer, &ip("fd61::9").into(), &host()),
        Overlay.service_client_rows(&net, &sandbox()),
        Overlay.service_rows(&net, &service, &host()),
    ];
    insta::assert_snapshot!(parts.map(|rows| show(&rows)).join("\n\n"));
}

/// With IPv6, all subnets share one bridge and VXLAN device.
#[test]
fn several_subnets_per_family() {
    let mut net = network("overlay", &[]);
    net.enable_ipv6 = true;
    net.pools = vec![
        pool("10.0.1.0/24", "10.0.1.1", Some(4097)),
        pool("10.0.2.0/24", "10.0.2.1", None),
        pool("fd61::/64", "fd61::1", None),
        pool("fd62::/64", "fd62::1", None),
    ];
    Overlay.validate(&net, &[]).unwrap();
    let peer = RemoteEndpoint::container(
        [
            "10.0.1.9/24".parse().unwrap(),
            "fd62::9/64".parse().unwrap(),
        ],
        Mac([0x02, 0x42, 10, 0, 1, 9]),
        ip("192.0.2.2"),
    );
    let mut rows = Overlay.network_rows(&net, &host());
    rows.retain(|row| matches!(row, Row::Link(_) | Row::Address { .. } | Row::Sysctl { .. }));
    rows.extend(Overlay.endpoint_rows(
        &net,
        &endpoint("10.0.2.5/24", Some("fd61::5/64")),
        &sandbox(),
    ));
    for destination in &peer.destinations {
        rows.extend(Overlay.peer_rows(&net, &peer, destination, &host()));
    }
    insta::assert_snapshot!(show(&rows));
}

#[test]
fn each_task_gets_a_bucket_at_once_unless_buckets_keep_the_flows() {
    let mut net = network("overlay", &[]);
    net.scope = cnm::model::Scope::Swarm;
    net.pools = vec![pool("10.0.1.0/24", "10.0.1.1", Some(4097))];
    let group = |tasks: u8, host: &Host| {
        let service = cnm::model::Service {
            address: ip("10.0.1.2"),
            policy: netstate::BalancePolicy::Random,
            backends: (0..tasks)
                .map(|n| ([10, 0, 1, 3 + n].into(), true))
                .collect(),
        };
        let mut rows = Overlay.service_rows(&net, &service, host).into_iter();
        rows.find_map(|row| match row {
            netstate::Row::NexthopGroup(group) => {
                Some((group.id, group.buckets, group.idle_seconds))
            }
            _ => None,
        })
    };
    // Running hosts have this group, whose number of buckets cannot change.
    assert_eq!(group(64, &host()), Some((0x0a00_0102, 64, 0)));
    assert_eq!(group(65, &host()), Some((0xf200_0102, 4096, 0)));
    let mut without_dup = host();
    without_dup.unsupported.dup = [true; 2];
    assert_eq!(group(2, &without_dup), Some((0x0a00_0102, 64, 10)));
}

/// A task of a service with a virtual IP, and how clients reach it with and without balancing at connect.
#[test]
fn service_address() {
    let mut net = network("overlay", &[]);
    net.pools = vec![pool("10.0.1.0/24", "10.0.1.1", Some(4097))];
    let mut task = endpoint("10.0.1.5/24", None);
    task.service = Some(peers::ServiceBinding {
        virtual_ip: "10.0.1.2".into(),
        ..Default::default()
    });
    let service = cnm::model::Service {
        address: ip("10.0.1.2"),
        policy: netstate::BalancePolicy::Random,
        backends: [(ip("10.0.1.5"), true), (ip("10.0.1.6"), false)].into(),
    };
    let without_balancing = Host {
        socket_balancing: false,
        ..host()
    };
    let parts = [
        task_rows(&net, &task),
        Overlay.service_client_rows(&net, &sandbox()),
        Overlay.service_rows(&net, &service, &host()),
        Overlay.service_rows(&net, &service, &without_balancing),
    ];
    insta::assert_snapshot!(parts.map(|rows| show(&rows)).join("\n\n"));
    // A service address outside the network's subnets is ignored.
    let stray = cnm::model::Service {
        address: ip("10.9.9.9"),
        ..service
    };
    assert_eq!(Overlay.service_rows(&net, &stray, &host()), []);
}

#[test]
fn invalid_options() {
    let mut net = network("overlay", &[]);
    net.scope = Scope::Swarm;
    net.pools = vec![pool("10.0.1.0/24", "10.0.1.1", None)];
    assert_eq!(
        Overlay.validate(&net, &[]).unwrap_err().message,
        "no VNI provided"
    );
    let mut encrypted = network("overlay", &[("encrypted", "")]);
    assert_eq!(Overlay.validate(&encrypted, &[]), Ok(()));
    encrypted.tunnel_v6 = true;
    let error = Overlay.validate(&encrypted, &[]).unwrap_err();
    assert_eq!(error.kind, ErrorKind::NotImplemented);
    let tiny = network("overlay", &[("com.docker.network.driver.mtu", "100")]);
    assert_eq!(
        Overlay.validate(&tiny, &[]).unwrap_err().message,
        "invalid MTU number: 100"
    );
}

#[test]
fn fast_path_is_only_for_ipv4_tunnels() {
    let mut net = network("overlay", &[]);
    net.pools = vec![pool("10.0.1.0/24", "10.0.1.1", Some(4097))];
    let has = |net: &Network, host: &Host| {
        let rows = Overlay.network_rows(net, host);
        rows.iter().any(|row| matches!(row, Row::FastPath { .. }))
    };
    let on = Host {
        fast_path: Ok(()),
        ..host()
    };
    assert!(has(&net, &on));
    let broken_card = Host {
        disabled_offload: Some(Offload::Checksums),
        ..on.clone()
    };
    assert!(!has(&net, &broken_card));
    assert!(!has(&net, &host()));
    for tunnel_source in [None, Some(ip("2001:db8::1"))] {
        let other = Host {
            tunnel_source,
            ..on.clone()
        };
        assert!(!has(&net, &other));
    }
    // The crossing of an encrypted network must not lead to the host's links.
    net.options.insert("encrypted".into(), String::new());
    assert!(has(&net, &on));
    let crossings = Overlay
        .network_rows(&net, &on)
        .into_iter()
        .filter_map(|row| match row {
            Row::Link(netstate::Link {
                kind: netstate::LinkKind::Veth { peer },
                ..
            }) => Some(peer.ns),
            _ => None,
        });
    assert_eq!(
        Vec::from_iter(crossings),
        [netstate::Ns::Named("encrypted".into())]
    );
}

fn task_rows(net: &cnm::model::Network, task: &cnm::model::Endpoint) -> Vec<netstate::Row> {
    let mut rows = Overlay.endpoint_rows(net, task, &sandbox());
    let flows = cnm::model::RoutedFlows::Marked;
    rows.extend(Overlay.service_task_rows(task, &sandbox(), flows, &host()));
    rows
}
