//! Hosts with the same identity, and records of other releases.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::address::HostId;
use crate::known::Known;
use crate::machine::Machine;
use crate::member::COPY;
use crate::member::{Member, Standing, Wanted};
use crate::records::Records;
use crate::state_file::{self, Identity};

const HOST: HostId = HostId(7);

fn start(id: HostId, records: &Records, started: u64) -> Member {
    let mut member = Member::new(id, records.clone());
    member.describe(|own| (own.started, own.number) = (started, 1));
    member
}

fn disk(member: &Member) -> Identity {
    let key = Identity::generate().private_key;
    let stored = json!(Identity::of(member, key, Machine::default()));
    serde_json::from_value(stored).unwrap()
}

fn boot(disk: &Identity, started: u64) -> Member {
    let mut member = disk.member();
    member.describe(|own| own.started = started);
    member
}

/// Both tell what they may, until neither has news.
fn meet(one: &mut Member, other: &mut Member) {
    let to_tell = |member: &Member| {
        let mut records = member.records().clone();
        if member.standing() != Standing::Genuine {
            records.hosts.remove(&member.id());
        }
        records
    };
    for _ in 0..3 {
        let (ones, others) = (to_tell(one), to_tell(other));
        one.merge(others, 5);
        other.merge(ones, 6);
    }
}

/// A host, and a witness that knows it.
fn two_hosts() -> (Member, Member) {
    let mut host = start(HOST, &Records::default(), 1);
    let mut witness = start(HostId(8), &Records::default(), 1);
    meet(&mut host, &mut witness);
    (host, witness)
}

#[test]
fn copy_of_a_running_host_gives_way_for_good() {
    let (mut first, mut witness) = two_hosts();
    let mut copy = boot(&disk(&first), 2);
    meet(&mut copy, &mut witness);
    meet(&mut first, &mut witness);
    copy.advance();
    meet(&mut copy, &mut witness);
    assert_eq!(disk(&copy).loss(&Machine::default()), Some(COPY));
    assert_eq!(first.lost_identity(), None);
    assert_eq!(first.records(), witness.records());
}

#[test]
fn snapshot_stays_out_however_often_it_boots_alone_and_does_not_oust_the_original() {
    let (mut host, mut witness) = two_hosts();
    let mut snapshot = disk(&host);
    host.advance();
    meet(&mut host, &mut witness);
    for started in 2..20 {
        snapshot = disk(&boot(&snapshot, started));
    }
    let mut restored = boot(&snapshot, 20);
    meet(&mut restored, &mut witness);
    assert_eq!(restored.lost_identity(), Some(COPY));
    let mut host = boot(&disk(&host), 21);
    meet(&mut host, &mut witness);
    assert_eq!(host.lost_identity(), None);
}

#[test]
fn snapshot_is_noticed_after_it_has_met_a_host_that_was_away() {
    let (mut host, mut witness) = two_hosts();
    let mut away = start(HostId(9), witness.records(), 1);
    let snapshot = disk(&host);
    host = boot(&disk(&host), 2);
    meet(&mut host, &mut witness);
    meet(&mut host, &mut witness);
    let mut restored = boot(&snapshot, 3);
    meet(&mut restored, &mut away);
    assert_eq!(restored.lost_identity(), None);
    meet(&mut restored, &mut witness);
    assert_eq!(restored.lost_identity(), Some(COPY));
}

#[test]
fn reboots_absences_and_older_releases_cost_no_host_its_identity() {
    for seed in 0..50 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut hosts = [1, 2, 3, 4].map(|id| start(HostId(id), &Records::default(), 1));
        for now in 2..200 {
            let [one, other] = [(); 2].map(|()| random.random_range(0..hosts.len()));
            let host = &mut hosts[one];
            match random.random_range(0..6) {
                0 | 1 => *host = boot(&disk(host), now),
                2 => host.advance(),
                // An older release runs for a while. It keeps the fields that it does not know, and tells its record at once.
                3 => {
                    let mut stored = disk(host);
                    stored.records = boot(&stored, now).records().clone();
                    *host = boot(&stored, now + 1000);
                    if one != other {
                        hosts[other].merge(stored.records, 5);
                    }
                }
                _ => {
                    if let Ok([one, other]) = hosts.get_disjoint_mut([one, other]) {
                        meet(one, other);
                    }
                }
            }
            let lost = hosts.iter().find_map(Member::lost_identity);
            assert_eq!(lost, None, "seed {seed}");
        }
    }
}

#[test]
fn only_the_advance_of_another_host_need_not_be_stored() {
    let (mut host, _) = two_hosts();
    let former = host.records().clone();
    host.advance();
    assert!(host.records().is_only_later_than(&former, HostId(8)));
    assert!(!host.records().is_only_later_than(&former, HOST));
    host.describe(|own| own.number = 9);
    assert!(!host.records().is_only_later_than(&former, HostId(8)));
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
