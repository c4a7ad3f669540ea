//! Hosts with the same identity, and records of other releases.

use serde_json::json;

use crate::address::HostId;
use crate::known::Known;
use crate::member::{Member, Wanted};
use crate::records::Records;
use crate::state_file::{self, Identity};

const HOST: HostId = HostId(7);

fn start(id: HostId, records: &Records, started: u64) -> Member {
    let mut member = Member::new(id, records.clone());
    member.describe(|own| (own.started, own.number) = (started, 1));
    member
}

#[test]
fn copy_of_a_host_gives_way() {
    let mut first = start(HOST, &Records::default(), 1);
    let mut copy = start(HOST, first.records(), 2);
    let mut third = start(HostId(8), &Records::default(), 3);
    for _ in 0..5 {
        for member in [&mut first, &mut copy] {
            third.merge(member.records().clone(), 5);
            member.merge(third.records().clone(), 5);
        }
    }
    assert_eq!(copy.lost_identity(), Some("it is a copy of another host"));
    assert_eq!(first.lost_identity(), None);
    assert_eq!(first.records(), third.records());
}

#[test]
fn host_that_was_restored_from_a_backup_keeps_its_identity() {
    let mut host = start(HOST, &Records::default(), 1);
    let backup = host.records().clone();
    let mut others = Vec::new();
    for number in 5..8 {
        host.describe(|own| own.number = number);
        others.push(host.records().clone());
    }
    let mut restored = start(HOST, &backup, 2);
    for other in others {
        restored.merge(other, 5);
    }
    assert_eq!(restored.lost_identity(), None);
    assert_eq!(restored.records().hosts[&HOST].started, 2);
}

/// Records with fields of a newer release at each depth, and two records of a newer format.
fn newer_records() -> serde_json::Value {
    let mut host = start(HostId(8), &Records::default(), 1);
    let network = cnm::SharedNetwork {
        id: "a".repeat(64),
        subnets: vec![cnm::Subnet {
            subnet: "10.9.0.0/24".parse().unwrap(),
            gateway: None,
            vni: 9,
        }],
        ..cnm::SharedNetwork::default()
    };
    host.add_network(network, &[HOST]);
    let mut records = serde_json::to_value(host.records()).unwrap();
    for path in NEW_FIELDS {
        let path = path.replace("ID", &"a".repeat(64));
        records.pointer_mut(&path).unwrap()["new"] = json!([1]);
    }
    records["hosts"]["9"] = json!({"pontoon_format": 2, "name": ["another", "type"]});
    records["networks"]["b"] = json!({"pontoon_format": 2});
    records
}

const NEW_FIELDS: [&str; 4] = [
    "/hosts/8",
    "/networks/ID",
    "/networks/ID/network",
    "/networks/ID/network/subnets/0",
];

#[test]
fn unknown_fields_are_stored_and_passed_on() {
    let news: Records = serde_json::from_str(&newer_records().to_string()).unwrap();
    // An older host has passed the same records on without them, before and after.
    let mut stripped = news.clone();
    stripped
        .hosts
        .values_mut()
        .for_each(|host| host.unknown = Default::default());
    stripped
        .networks
        .values_mut()
        .for_each(|network| network.original = None);
    let mut host = start(HOST, &Records::default(), 1);
    for news in [stripped.clone(), news, stripped] {
        host.learn(HostId(8), news, 5).unwrap();
    }
    let wanted = Wanted {
        network: "a".repeat(64),
        subnet: 0,
        address: None,
    };
    assert!(host.give(&wanted, HostId(8)));
    let dir = tempfile::tempdir().unwrap();
    let mut identity = Identity::generate();
    identity.records = host.records().clone();
    state_file::save(dir.path(), &identity).unwrap();
    let stored = state_file::load(dir.path()).unwrap().unwrap().records;
    let id = &wanted.network;
    assert_eq!(stored.networks[id].rings, host.records().networks[id].rings);
    assert_eq!((stored.hosts.len(), stored.networks.len()), (2, 1));
    let sent = serde_json::to_value(Known::default().take_news(&stored)).unwrap();
    for path in NEW_FIELDS {
        let field = sent.pointer(&format!("{}/new", path.replace("ID", id)));
        assert_eq!(field, Some(&json!([1])), "{path}");
    }
}

#[test]
fn file_without_a_number_opens_and_one_of_a_newer_format_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("mesh.json");
    let old = r#"{"id":7,"new":1,"records":{"hosts":{"7":{"number":3}},"networks":{}}}"#;
    std::fs::write(&path, old).unwrap();
    let identity = state_file::load(dir.path()).unwrap().unwrap();
    assert!(identity.id == HOST && identity.records.hosts[&HOST].number == 3);
    state_file::save(dir.path(), &identity).unwrap();
    let key = state_file::load(dir.path()).unwrap().unwrap().private_key;
    assert_eq!(
        key.public().unwrap(),
        identity.private_key.public().unwrap()
    );
    let saved: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    assert_eq!([&saved["pontoon_format"], &saved["new"]], [1, 1]);

    std::fs::write(&path, r#"{"pontoon_format":2}"#).unwrap();
    let error = state_file::load(dir.path()).err().unwrap();
    assert!(format!("{error:#}").contains("it has format 2"));
}
