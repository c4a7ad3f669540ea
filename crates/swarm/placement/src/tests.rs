//! Properties of placement in seeded random swarms, whose true contents the tests know.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use engine_types::Error;
use engine_types::container::{CreateRequest, Summary};
use raft_store::{State, Tx};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use swarm::records::{self, Entries};
use swarm_wire::pb;

use crate::index::{Holdings, Index};
use crate::inventory::{Container, Image, Inventory, Labels};
use crate::{Needs, NodeEngine, Planner, Survey, Usage, choose, compose, read_back};

const SEEDS: u64 = 2000;
const MEMORY: i64 = 1 << 30;

#[derive(Debug)]
struct Host {
    is_absent: bool,
    is_drained: bool,
    is_indexed: bool,
    has_volume: bool,
    has_folder: bool,
    /// It has an empty folder and a new volume, where it lacks those with data.
    has_blanks: bool,
    /// The service ran here before `compose down`.
    is_home: bool,
}

impl Host {
    fn is_usable(&self) -> bool {
        !self.is_absent && !self.is_drained
    }
}

/// The first host is the manager.
fn hosts(seed: u64) -> Vec<Host> {
    let mut random = StdRng::seed_from_u64(seed);
    let home = random.random_range(0..6);
    let count = random.random_range(1..5);
    Vec::from_iter((0..count).map(|number| Host {
        is_absent: number > 0 && random.random_bool(0.3),
        is_drained: random.random_bool(0.2),
        is_indexed: number == home || random.random_bool(0.9),
        has_volume: random.random_bool(0.3),
        has_folder: random.random_bool(0.4),
        has_blanks: random.random_bool(0.3),
        is_home: number == home,
    }))
}

fn labels(service: &str) -> Labels {
    let labels = [
        (compose::PROJECT, "app"),
        (compose::SERVICE, service),
        ("com.docker.compose.oneoff", "False"),
        ("com.docker.compose.container-number", "1"),
    ];
    labels
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

fn with_container(service: &str) -> Holdings {
    let container = Summary {
        id: service.into(),
        labels: Some(labels(service)),
        ..Summary::default()
    };
    Holdings {
        containers: vec![container],
        ..Holdings::default()
    }
}

fn store(tx: &mut Tx, id: &str, host: &Host) {
    let mut node = pb::Node {
        id: id.into(),
        ..Default::default()
    };
    node.status
        .get_or_insert_default()
        .set_state(pb::node_status::State::Ready);
    let description = node.description.get_or_insert_default();
    description.platform.get_or_insert_default();
    description.resources.get_or_insert_default().memory_bytes = MEMORY;
    if host.is_drained {
        node.spec
            .get_or_insert_default()
            .set_availability(pb::node_spec::Availability::Drain);
    }
    tx.create(node).unwrap();
    if host.is_indexed {
        let before = host.is_home.then(|| with_container("db").entries(None, 1));
        let now = Holdings {
            volumes: Vec::from_iter(host.has_volume.then(|| "data".into())),
            ..Holdings::default()
        };
        let annotations = pb::Annotations {
            name: records::of_node(id),
            labels: now.entries(before.as_ref(), 2),
            ..Default::default()
        };
        tx.create(pb::Resource {
            id: id.into(),
            kind: "pontoon-1".into(),
            annotations: Some(annotations),
            ..Default::default()
        })
        .unwrap();
    }
}

/// Places the service, whose limit is more than any host has.
fn place<'a>(hosts: &'a [Host], binds: &[&str]) -> Option<&'a Host> {
    let mut tx = Tx::new(State::default(), UNIX_EPOCH);
    let mut survey = Survey::default();
    survey.own.image = Some(Image {
        id: "image".into(),
        architecture: String::new(),
    });
    for (number, host) in hosts.iter().enumerate() {
        let node = NodeEngine {
            id: number.to_string(),
            is_own: number == 0,
            is_offered: true,
            ..NodeEngine::default()
        };
        store(&mut tx, &node.id, host);
        let mut has = Inventory::default();
        has.volumes
            .extend(host.has_volume.then(|| ("data".into(), true)));
        has.paths.extend(host.has_folder.then(|| "/srv".into()));
        if host.has_blanks && !host.is_home {
            has.expect_path("/srv");
            if has.volumes.insert("data".into(), true).is_none() {
                has.movable_volumes
                    .insert("data".into(), Default::default());
            }
        }
        if host.is_absent {
            survey.failed.push((node, Error::unavailable("down")));
        } else {
            survey.found.push((node, has));
        }
    }
    let mut request: CreateRequest =
        serde_json::from_value(json!({"HostConfig": {"Binds": binds}})).unwrap();
    let index = Index {
        state: tx.state().clone(),
        outdated: BTreeSet::new(),
    };
    let planner = Planner::new(
        index.state.clone(),
        Usage {
            memory: 2 * MEMORY,
            ..Usage::default()
        },
    )
    .unwrap();
    let needs = Needs::read(Vec::new(), &planner, "", &mut request).unwrap();
    let container = Container {
        labels: labels("db"),
        ..Container::default()
    };
    let choice = choose(&survey, &index, planner, &needs, container).ok()?;
    Some(&hosts[choice.node.id.parse::<usize>().unwrap()])
}

#[test]
fn a_container_finds_its_data_or_is_refused() {
    for hosts in (0..SEEDS).map(hosts) {
        for bind in ["data:/data", "/srv:/data"] {
            let has_data = |host: &Host| {
                if bind.starts_with('/') {
                    host.has_folder
                } else {
                    host.has_volume
                }
            };
            let Some(chosen) = place(&hosts, &[bind]) else {
                continue;
            };
            assert!(chosen.is_usable(), "{bind} {hosts:#?}");
            assert_eq!(
                has_data(chosen),
                hosts.iter().any(has_data),
                "{bind} {hosts:#?}"
            );
            let has_own_data = hosts.iter().any(|host| host.is_home && has_data(host));
            assert!(chosen.is_home || !has_own_data, "{bind} {hosts:#?}");
        }
    }
}

#[test]
fn a_container_is_refused_only_if_no_node_fits() {
    for hosts in (0..SEEDS).map(hosts) {
        let chosen = place(&hosts, &[]);
        assert_eq!(
            chosen.is_some(),
            hosts.iter().any(Host::is_usable),
            "{hosts:#?}"
        );
        let can_return = hosts.iter().any(|host| host.is_home && host.is_usable());
        assert_eq!(
            chosen.is_some_and(|host| host.is_home),
            can_return,
            "{hosts:#?}"
        );
        if hosts.iter().any(|host| host.has_folder && host.is_usable()) {
            assert!(place(&hosts, &["/srv:/config:ro"]).is_some(), "{hosts:#?}");
        }
    }
}

#[test]
fn an_absent_node_blocks_only_the_volumes_that_it_holds() {
    for hosts in (0..SEEDS).map(hosts) {
        let holders = Vec::from_iter(hosts.iter().filter(|host| host.has_volume));
        let fits = match holders[..] {
            _ if hosts.iter().any(|host| host.is_absent && !host.is_indexed) => continue,
            [] => hosts.iter().any(Host::is_usable),
            [only] => only.is_usable(),
            _ => continue,
        };
        assert_eq!(place(&hosts, &["data:/data"]).is_some(), fits, "{hosts:#?}");
    }
}

#[test]
fn a_record_is_bounded_and_keeps_unknown_entries() {
    let mut entries = Entries::from([("later".into(), "kept".into())]);
    for version in 0..600 {
        entries = with_container(&version.to_string()).entries(Some(&entries), version);
    }
    assert_eq!(entries.len(), 502);
    assert!(entries.contains_key("later") && entries.contains_key("home/app/100/1"));
    assert_eq!(with_container("599").entries(Some(&entries), 600), entries);
    let crowded = Holdings {
        volumes: Vec::from_iter((0..5000).map(|number| format!("{number:064}"))),
        ..Holdings::default()
    };
    let entries = crowded.entries(None, 1);
    assert!(entries.len() < 4000 && entries.contains_key("incomplete"));
}

#[test]
fn a_request_reads_back_as_it_was_sent() {
    let sent = json!({"Env": ["constraint:node==h2", "A=b"], "HostConfig": {"Binds": ["h2/data:/data", "database:/db"]}});
    let mut request: CreateRequest = serde_json::from_value(sent.clone()).unwrap();
    let planner = Planner::new(State::default(), Usage::default()).unwrap();
    let h2 = NodeEngine {
        name: "h2".into(),
        ..NodeEngine::default()
    };
    Needs::read(vec![h2], &planner, "", &mut request).unwrap();
    let mut shown = json!({"Config": request.config, "HostConfig": request.host_config});
    assert_eq!(shown["Config"]["Env"], json!(["A=b"]));
    read_back::container(&mut shown);
    assert_eq!(shown["Config"]["Env"], sent["Env"]);
    assert_eq!(shown["HostConfig"]["Binds"], sent["HostConfig"]["Binds"]);
}

#[test]
fn an_incomplete_listing_removes_no_plugins_volume_from_the_index() {
    let listing = |name: &str, may_lack_volumes| Holdings {
        volumes: vec![format!("local-{name}")],
        plugin_volumes: vec![name.into()],
        may_lack_volumes,
        ..Holdings::default()
    };
    let first = listing("a", false).entries(None, 1);
    let second = listing("b", true).entries(Some(&first), 2);
    assert!(second.keys().eq(["volume/a", "volume/b", "volume/local-b"]));
    let third = listing("b", false).entries(Some(&second), 3);
    assert!(third.keys().eq(["volume/b", "volume/local-b"]));
}
