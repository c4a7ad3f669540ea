//! Compares the keys and values that Rust packs and parses with the structs in C.
//!
//! Each test lays out an entry by the names, offsets and sizes in the compiled object. The fields
//! have different values, so a field that moves on either side fails the test.

mod btf;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use self::btf::maps;
use super::policy_filter::{Entries, Table};
use super::{
    Place, Tunnel, balance, connected_udp, connections, fast_path, policy_filter, service_maps,
    tun_offload,
};
use crate::report::{Fault, SeenFlow, Traffic};
use crate::row::{FilterMode, FilteredEndpoint, Mac, Ns, PolicyFilter, Ports, Proof};
use crate::sock_diag::{Ends, Role};

const MAC: Mac = Mac([2, 3, 4, 5, 6, 7]);
const V4: Ipv4Addr = Ipv4Addr::new(10, 1, 2, 4);
const V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 1, 2, 3, 4, 5, 6, 7);
const MAPPED: [u8; 16] = V4.to_ipv6_mapped().octets();

/// A new map needs a test below, unless only the programs use it, like `connected`, `notes`, `open` and
/// `peers`.
#[test]
fn all_maps_are_known() {
    let names = |file| Vec::from_iter(maps(file).into_keys()).join(" ");
    assert_eq!(
        names(policy_filter::OBJECT),
        "brief endpoints grants members notes own resolved scratch seen subnets tracked unseen usage"
    );
    assert_eq!(
        names(balance::BALANCE),
        "backends callers connected flows full load members open peers services sessions subnets"
    );
    assert_eq!(
        names(fast_path::HOST),
        "flows networks places routes suspended traffic"
    );
    assert_eq!(names(tun_offload::OBJECT), "");
    let mut shared = maps(fast_path::NETWORK);
    shared.remove("own");
    assert_eq!(shared, maps(fast_path::HOST));
}

#[test]
fn plain_numbers_have_their_sizes() {
    const KEY: usize = 0;
    const VALUE: usize = 1;
    let filter = maps(policy_filter::OBJECT);
    let fast_path = maps(fast_path::NETWORK);
    let balance = maps(balance::BALANCE);
    for (maps, name, part, size) in [
        (&filter, "own", KEY, 4),
        (&filter, "own", VALUE, 8),
        (&filter, "usage", KEY, 8),
        (&filter, "usage", VALUE, 8),
        (&filter, "unseen", KEY, 4),
        (&filter, "unseen", VALUE, 8),
        (&fast_path, "own", KEY, 4),
        (&fast_path, "networks", KEY, 4),
        (&fast_path, "routes", KEY, 4),
        (&fast_path, "flows", VALUE, 8),
        (&fast_path, "suspended", KEY, 4),
        (&fast_path, "suspended", VALUE, 4),
        (&fast_path, "traffic", KEY, 4),
        (&balance, "subnets", VALUE, 4),
        (&balance, "services", VALUE, 4),
        (&balance, "flows", KEY, 8),
        (&balance, "full", VALUE, 8),
        (&balance, "members", VALUE, 16),
    ] {
        assert_eq!(maps[name][part].size(), size, "{name}");
    }
}

#[test]
fn policy_filter_endpoints() {
    let endpoint = FilteredEndpoint {
        ns: Ns::Host,
        link: String::new(),
        container: None,
        virtual_ips: Vec::new(),
        id: 11,
        network: 12,
        mac: MAC,
        addresses: vec![V4.into(), V6.into()],
        stamp: Some(13),
        incoming: Some(14),
        outgoing: Some(15),
        mode: FilterMode::Audit,
        source_mode: FilterMode::Enforce,
    };
    let [key, value] = &maps(policy_filter::OBJECT)["endpoints"];
    let key = key.pack(&[
        (".netns", &16_u64.to_ne_bytes()),
        (".index", &17_u64.to_ne_bytes()),
    ]);
    let value = value.pack(&[
        (".id", &11_u64.to_ne_bytes()),
        (".network", &12_u64.to_ne_bytes()),
        (".rules[0]", &14_u64.to_ne_bytes()),
        (".rules[1]", &15_u64.to_ne_bytes()),
        (".addresses[0]", &MAPPED),
        (".addresses[1]", &V6.octets()),
        (".mac", &MAC.0),
        (".stamp", &13_u16.to_be_bytes()),
        (".mode", &[1]),
        (".source_mode", &[2]),
    ]);
    let expected = Entries::from([((Table::Endpoints, key), value)]);
    assert_eq!(policy_filter::endpoint_entry(&endpoint, 16, 17), expected);
}

#[test]
fn policy_filter_resolved_addresses() {
    use super::policy_names::{self, NameGrant};

    let grants = [(12, 13), (14, 15)].map(|(pattern, time)| NameGrant {
        pattern,
        expires: std::time::Duration::from_nanos(time),
    });
    let [key, value] = &maps(policy_filter::OBJECT)["resolved"];
    let key = key.pack(&[(".endpoint", &11_u64.to_ne_bytes()), (".address", &MAPPED)]);
    let value = value.pack(&[
        (".who[0]", &12_u64.to_ne_bytes()),
        (".expires[0]", &13_u64.to_ne_bytes()),
        (".who[1]", &14_u64.to_ne_bytes()),
        (".expires[1]", &15_u64.to_ne_bytes()),
    ]);
    assert_eq!(policy_names::key(11, V4.into()), key);
    assert_eq!(policy_names::value(&grants), value);
    let entry = (11, IpAddr::V4(V4), grants.to_vec());
    assert_eq!(policy_names::parse(&key, &value), Some(entry));
}

#[test]
fn policy_filter_members() {
    let [key, value] = &maps(policy_filter::OBJECT)["members"];
    for (proof, field) in [
        (Proof::Mac(MAC), (".mac", &MAC.0[..])),
        (Proof::Stamp(14), (".stamp", &14_u16.to_be_bytes())),
    ] {
        let member = PolicyFilter::Member {
            network: 11,
            address: V4.into(),
            id: 12,
            group: 13,
            proof,
        };
        let key = key.pack(&[(".network", &11_u64.to_ne_bytes()), (".address", &MAPPED)]);
        let value = value.pack(&[
            (".id", &12_u64.to_ne_bytes()),
            (".group", &13_u64.to_ne_bytes()),
            field,
        ]);
        let expected = Entries::from([((Table::Members, key), value)]);
        assert_eq!(policy_filter::entries(&member), expected);
    }
}

#[test]
fn policy_filter_subnets_and_grants() {
    let maps = maps(policy_filter::OBJECT);
    let entries = policy_filter::entries(&PolicyFilter::Rules {
        id: 11,
        subnets: [(IpAddr::V4(V4).into(), [Ports::Range(6, 80, 80)].into())].into(),
        groups: [].into(),
    });
    let [key, value] = &maps["subnets"];
    let key = key.pack(&[
        (".prefix_len", &192_u32.to_ne_bytes()),
        (".rules", &11_u64.to_ne_bytes()),
        (".address", &MAPPED),
    ]);
    let subnet_id = &entries[&(Table::Subnets, key)];
    assert_eq!(subnet_id.len(), value.size());
    let [key, value] = &maps["grants"];
    let key = key.pack(&[
        (".prefix_len", &160_u32.to_ne_bytes()),
        (".rules", &11_u64.to_ne_bytes()),
        (".who", subnet_id),
        (".protocol", &6_u16.to_be_bytes()),
        (".port", &80_u16.to_be_bytes()),
    ]);
    assert_eq!(entries[&(Table::Grants, key)].len(), value.size());
}

#[test]
fn policy_filter_connections() {
    let [key, value] = &maps(policy_filter::OBJECT)["tracked"];
    let ends = Ends {
        protocol: 6,
        own: (V4, 12).into(),
        peer: (V6, 13).into(),
    };
    let key = key.pack(&[
        (".endpoint", &11_u64.to_ne_bytes()),
        (".peer", &V6.octets()),
        (".own", &[10, 1, !2, !4]),
        (".own_port", &12_u16.to_be_bytes()),
        (".peer_port", &13_u16.to_be_bytes()),
        (".protocol", &[6]),
    ]);
    assert_eq!(connections::tuple(11, &ends), key);
    let role = Role {
        is_server: false,
        is_answered: true,
        is_marked: false,
    };
    let adopted = value.pack(&[
        (".expires", &[0xff; 8]),
        (".verdict.port", &13_u16.to_be_bytes()),
        (".verdict.opener", &[1]),
        (".verdict.fault", &[1]),
        (".is_answered", &[1]),
        (".is_uncounted", &[1]),
    ]);
    assert_eq!(
        connections::connection(&ends, role, Duration::ZERO),
        adopted
    );
    for field in [".checked[0]", ".checked[1]"] {
        assert_eq!(
            connections::last_packet(&value.pack(&[(field, &14_u64.to_ne_bytes())])),
            14
        );
    }
}

#[test]
fn policy_filter_flows() {
    let [key, value] = &maps(policy_filter::OBJECT)["seen"];
    let value = value.pack(&[
        (".answered", &16_u64.to_ne_bytes()),
        (".refused", &17_u64.to_ne_bytes()),
        (".connections", &13_u64.to_ne_bytes()),
        (".bytes[0]", &14_u64.to_ne_bytes()),
        (".bytes[1]", &15_u64.to_ne_bytes()),
    ]);
    // Each of the two flags is set once while the other is clear.
    for is_incoming in [false, true] {
        let is_dropped = is_incoming;
        let key = key.pack(&[
            (".endpoint", &11_u64.to_ne_bytes()),
            (".member", &12_u64.to_ne_bytes()),
            (".peer", &MAPPED),
            (".port", &80_u16.to_be_bytes()),
            (".protocol", &[6]),
            (".opener", &[u8::from(!is_incoming)]),
            (".fault", &[2]),
            (".is_probe", &[1]),
            (".is_dropped", &[u8::from(is_dropped)]),
        ]);
        let expected = SeenFlow {
            endpoint: 11,
            member: Some(12),
            peer: V4.into(),
            protocol: 6,
            port: 80,
            is_incoming,
            fault: Some(Fault::Spoofed),
            is_dropped,
            connections: 13,
            answered: 16,
            refused: 17,
            is_probe: true,
            received_bytes: 14,
            sent_bytes: 15,
        };
        assert_eq!(policy_filter::seen_flow(&key, &value), Some(expected));
    }
}

#[test]
fn fast_path_places() {
    let [key, value] = &maps(fast_path::HOST)["places"];
    let key = key.pack(&[(".vni", &11_u32.to_ne_bytes()), (".mac", &MAC.0)]);
    assert_eq!(key, fast_path::place_key(11, MAC));
    let place = Place {
        host: V4,
        port: Some(12),
        is_router: true,
        is_self_managed: false,
        is_on_docker: false,
        is_filtered: false,
    };
    let value = value.pack(&[
        (".host", &V4.octets()),
        (".port", &12_u32.to_ne_bytes()),
        (".flags", &1_u32.to_ne_bytes()),
    ]);
    assert_eq!(value, fast_path::place_value(place));
    assert_eq!(fast_path::parse_place(&value), Some(place));
}

#[test]
fn fast_path_networks() {
    let maps = maps(fast_path::NETWORK);
    let tunnel = Tunnel {
        vni: 11,
        udp_port: 12,
        host: V4,
        outside: 13,
        inside: 14,
        vxlan: 15,
    };
    let [_, value] = &maps["networks"];
    let value = value.pack(&[
        (".host", &V4.octets()),
        (".port", &12_u32.to_ne_bytes()),
        (".crossing", &13_u32.to_ne_bytes()),
    ]);
    assert_eq!(value, fast_path::network_value(tunnel));
    let [_, value] = &maps["own"];
    let value = value.pack(&[
        (".vni", &11_u32.to_ne_bytes()),
        (".crossing", &14_u32.to_ne_bytes()),
    ]);
    assert_eq!(value, fast_path::own_value(tunnel));
}

#[test]
fn fast_path_flows_and_traffic() {
    let maps = maps(fast_path::HOST);
    let [key, _] = &maps["flows"];
    let key = key.pack(&[(".host", &V4.octets()), (".direction", &[1])]);
    assert_eq!(key, fast_path::any_flow_key(V4, 1));
    let [_, value] = &maps["traffic"];
    assert_eq!(value.size(), fast_path::TRAFFIC);
    let value = value.pack(&[
        (".slots[0].packets[0]", &11_u64.to_ne_bytes()),
        (".slots[1].packets[1]", &12_u64.to_ne_bytes()),
        (".slots[2].bytes[0]", &13_u64.to_ne_bytes()),
        (".slots[31].bytes[1]", &14_u64.to_ne_bytes()),
    ]);
    let mut sum = Traffic::default();
    fast_path::add_slots(&value, &mut sum);
    assert_eq!([sum.sent_packets, sum.received_packets], [11, 12]);
    assert_eq!([sum.sent_bytes, sum.received_bytes], [13, 14]);
}

#[test]
fn balancer_subnets_and_services() {
    let maps = maps(balance::BALANCE);
    let address = IpAddr::V4(V4);
    let [key, _] = &maps["subnets"];
    let key = key.pack(&[
        (".prefix_len", &192_u32.to_ne_bytes()),
        (".netns", &11_u64.to_ne_bytes()),
        (".address", &MAPPED),
    ]);
    assert_eq!(key, balance::subnet_key(11, address.into()));
    for [key, _] in [&maps["services"], &maps["backends"]] {
        let key = key.pack(&[
            (".network", &11_u32.to_ne_bytes()),
            (".address", &MAPPED),
            (".index", &12_u32.to_ne_bytes()),
        ]);
        assert_eq!(key, service_maps::service_key(11, address, 12));
        assert_eq!(service_maps::parse_service_key(&key), Some((11, address)));
    }
    let [_, value] = &maps["backends"];
    assert_eq!(
        value.pack(&[(".words", &MAPPED)]),
        service_maps::sixteen_bytes(address)
    );
    let [key, _] = &maps["callers"];
    let key = key.pack(&[
        (".netns", &12_u64.to_ne_bytes()),
        (".backend.network", &11_u32.to_ne_bytes()),
        (".backend.address", &MAPPED),
    ]);
    assert_eq!(balance::parse_caller(&key), Some((12, 11, address)));
    let [key, _] = &maps["load"];
    assert_eq!(key, &maps["members"][0]);
    let key = key.pack(&[(".network", &11_u32.to_ne_bytes()), (".address", &MAPPED)]);
    assert_eq!(key, balance::backend_key(11, address));
}

#[test]
fn balancer_flows() {
    let [_, value] = &maps(balance::BALANCE)["flows"];
    let value = value.pack(&[
        (".cgroup", &11_u64.to_ne_bytes()),
        (".network", &12_u32.to_ne_bytes()),
        (".address", &MAPPED),
        (".backend", &V6.octets()),
    ]);
    let flow = connected_udp::parse_flow(&value).unwrap();
    assert_eq!((flow.cgroup, flow.network), (11, 12));
    assert_eq!((flow.address, flow.backend), (V4.into(), V6.into()));
}
