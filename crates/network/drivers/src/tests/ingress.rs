//! Published ports of services on every node.

use super::*;

/// An ingress sandbox, published ports there, and a task.
#[test]
fn ipv4() {
    let mut net = network("overlay", &[]);
    net.ingress = true;
    net.pools = vec![pool("10.0.0.0/24", "10.0.0.1", Some(4096))];
    let outside = Endpoint {
        ifname: "eth1".into(),
        ..endpoint("172.18.0.2/16", None)
    };
    let port = |first, last| cnm::model::IngressPort {
        protocol: "tcp".into(),
        first,
        last,
        backends: [(ip("10.0.0.5"), true), (ip("10.0.0.6"), false)].into(),
        masquerade: first != last,
        sticky: false,
        bind: None,
        proxied: Default::default(),
        local: Default::default(),
    };
    let relayed = cnm::model::IngressPort {
        proxied: [
            (ip("10.0.0.5"), ProxyHeader::V1),
            (ip("10.0.0.7"), ProxyHeader::V2),
        ]
        .into(),
        backends: [5, 6, 7]
            .map(|n| (IpAddr::from([10, 0, 0, n]), n == 5))
            .into(),
        ..port(8081, 8081)
    };
    let with_local_task = cnm::model::IngressPort {
        local: [ip("10.0.0.5")].into(),
        ..port(8082, 8082)
    };
    let mut task = endpoint("10.0.0.5/24", None);
    task.service = Some(peers::ServiceBinding {
        virtual_ip: "10.0.0.4".into(),
        ..Default::default()
    });
    let mapping = |host_port, target, count| Mapping {
        protocol: "tcp".into(),
        target,
        host_ip: ip("10.0.0.5"),
        host_port: Some(host_port),
        count,
    };
    let ports = [mapping(8080, 80, 1), mapping(8000, 9000, 11)];
    let own = "10.0.0.5/24".parse().unwrap();
    let parts = [
        Overlay.ingress_sandbox_rows(&net, &endpoint("10.0.0.2/24", None), &outside, &sandbox()),
        Bridge.masquerade_rows(&net, &outside, &["10.0.0.0/24".parse().unwrap()]),
        Bridge.publish_bound_rows(
            &net,
            &outside,
            &mapping(8080, 8080, 1),
            &"192.0.2.0/28".parse().unwrap(),
        ),
        Bridge.local_task_rows("tcp", 8082, &[ip("172.18.0.3")], 2),
        all_rows(Overlay.ingress_port_rows(&net, &with_local_task, &outside, &sandbox())),
        all_rows(Overlay.ingress_port_rows(&net, &port(8080, 8080), &outside, &sandbox())),
        all_rows(Overlay.ingress_port_rows(&net, &port(8000, 8010), &outside, &sandbox())),
        all_rows(Overlay.ingress_port_rows(&net, &relayed, &outside, &sandbox())),
        Overlay.endpoint_rows(&net, &task, &sandbox()),
        Overlay.ingress_task_rows(&net, &task, own, &ports, Some(ip("172.18.0.3")), &sandbox()),
        Overlay.ingress_task_rows(&net, &task, own, &ports[..1], None, &sandbox()),
    ];
    insta::assert_snapshot!(parts.map(|rows| show(&rows)).join("\n\n"));
}

fn all_rows(rows: cnm::driver::IngressRows) -> Vec<Row> {
    let shared = rows.shared.into_values().flatten();
    rows.own.into_iter().chain(shared).collect()
}

/// Slots that belong to the remaining tasks keep their task.
#[test]
fn sticky_clients_stay_when_another_task_leaves() {
    let slots = |tasks: &[&str]| {
        let port = cnm::model::IngressPort {
            protocol: "tcp".into(),
            first: 8080,
            last: 8080,
            backends: tasks.iter().map(|task| (ip(task), true)).collect(),
            masquerade: false,
            sticky: true,
            bind: None,
            proxied: Default::default(),
            local: Default::default(),
        };
        let outside = endpoint("172.18.0.2/16", None);
        let rows = Overlay.ingress_port_rows(&network("overlay", &[]), &port, &outside, &sandbox());
        let rows = all_rows(rows);
        let text: Vec<String> = rows.iter().map(ToString::to_string).collect();
        let rule = "sticky-256 1: dnat to meta l4proto . th dport . jhash ip saddr mod 256";
        assert!(text.iter().any(|row| row.contains(rule)), "{text:?}");
        let slots = text.into_iter().filter(|row| row.contains(" tasks {"));
        slots.collect::<Vec<_>>()
    };
    let all = slots(&["10.0.0.5", "10.0.0.6", "10.0.0.7", "10.0.0.8"]);
    let fewer = slots(&["10.0.0.5", "10.0.0.7", "10.0.0.8"]);
    assert_eq!((all.len(), fewer.len()), (256, 256));
    for (before, after) in all.iter().zip(&fewer) {
        assert!(
            before == after || before.contains("10.0.0.6"),
            "{before}, {after}"
        );
    }
    let moved = all.iter().filter(|row| row.contains("10.0.0.6")).count();
    assert!((32..=96).contains(&moved), "{moved} of 256");
}

#[test]
fn ipv4_and_ipv6() {
    let mut net = network("overlay", &[]);
    net.ingress = true;
    net.pools = vec![
        pool("10.0.0.0/24", "10.0.0.1", Some(4096)),
        pool("fd10::/64", "fd10::1", None),
    ];
    let outside = Endpoint {
        ifname: "eth1".into(),
        ..endpoint("172.18.0.2/16", Some("fd18::2/64"))
    };
    let inside = endpoint("10.0.0.2/24", Some("fd10::2/64"));
    let port = cnm::model::IngressPort {
        local: Default::default(),
        protocol: "tcp".into(),
        first: 8080,
        last: 8080,
        backends: [(ip("10.0.0.5"), true), (ip("fd10::5"), true)].into(),
        masquerade: false,
        sticky: false,
        bind: None,
        proxied: [(ip("fd10::5"), ProxyHeader::V2)].into(),
    };
    let mut task = endpoint("10.0.0.5/24", Some("fd10::5/64"));
    task.service = Some(peers::ServiceBinding {
        virtual_ip: "10.0.0.4".into(),
        virtual_ip_v6: "fd10::4".into(),
        ..Default::default()
    });
    let mapping = |host_ip, target| Mapping {
        protocol: "tcp".into(),
        target,
        host_ip: ip(host_ip),
        host_port: Some(8080),
        count: 1,
    };
    let own = "fd10::5/64".parse().unwrap();
    let to = [mapping("fd10::5", 80)];
    let parts = [
        Overlay.ingress_sandbox_rows(&net, &inside, &outside, &sandbox()),
        Bridge.masquerade_rows(&net, &outside, &["fd10::/64".parse().unwrap()]),
        Bridge.publish_bound_rows(
            &net,
            &outside,
            &mapping("0.0.0.0", 8080),
            &"fc00::/7".parse().unwrap(),
        ),
        all_rows(Overlay.ingress_port_rows(&net, &port, &outside, &sandbox())),
        Overlay.ingress_task_rows(&net, &task, own, &to, Some(ip("fd18::3")), &sandbox()),
    ];
    insta::assert_snapshot!(parts.map(|rows| show(&rows)).join("\n\n"));
}

/// Without IPv4, the mark that leads answers back matches the MACs of IPv6 endpoints.
#[test]
fn answers_with_ipv6_only() {
    let mut net = network("overlay", &[]);
    net.ingress = true;
    net.pools = vec![pool("fd10::/64", "fd10::1", Some(4096))];
    let mac = cnm::model::endpoint_mac(Some(ip("fd10::5")), "");
    assert_eq!(mac, Mac([0x02, 0x42, 0xe0, 0, 0, 5]));
    let mut task = ipv6_endpoint("fd10::5/64", mac);
    task.service = Some(peers::ServiceBinding {
        virtual_ip_v6: "fd10::4".into(),
        ..Default::default()
    });
    let own = "fd10::5/64".parse().unwrap();
    let rows = Overlay.ingress_task_rows(&net, &task, own, &[], Some(ip("fd18::3")), &sandbox());
    let steering = rows
        .into_iter()
        .filter(|row| matches!(row, Row::FwmarkRule { .. } | Row::Neighbour { .. }));
    insta::assert_snapshot!(show(&steering.collect::<Vec<_>>()), @r"
    rule -6 fwmark 0xe0/0xe0 lookup 112 netns sandbox
    neighbour fd10::4 lladdr 02:42:e0:00:00:04 dev eth0 netns sandbox
    ");
}
