use proptest::prelude::*;

use super::compare::{change, differences};
use super::*;
use crate::inventory::{Endpoint, Image, Mount, Network, Plugin, Port, Volume};

type Edit = fn(&mut Inventory);

/// `db` runs with a volume, a network and a port. `agent` shares its network namespace.
fn host() -> Inventory {
    let running = |name: &str| Container {
        id: format!("id-{name}"),
        name: name.into(),
        image: "sha256:1".into(),
        state: "running".into(),
        ..Container::default()
    };
    let mount = Mount {
        is_volume: true,
        source: "rows".into(),
        is_writable: true,
    };
    let endpoint = Endpoint {
        ipv4: "10.1.0.2".into(),
        ..Endpoint::default()
    };
    let port = Port {
        target: "80/tcp".into(),
        host_ip: "127.0.0.1".into(),
        host_port: "32768".into(),
    };
    let db = Container {
        mounts: [("/data".into(), mount)].into(),
        networks: [("shop".into(), endpoint)].into(),
        ports: [port].into(),
        ..running("db")
    };
    Inventory {
        is_live: true,
        images: vec![Image {
            id: "sha256:1".into(),
            config: "sha256:1".into(),
            names: ["app:latest".into(), "app@sha256:2".into()].into(),
        }],
        volumes: vec![Volume {
            name: "rows".into(),
            driver: "local".into(),
            ..Volume::default()
        }],
        networks: vec![Network {
            id: "id-shop".into(),
            name: "shop".into(),
            driver: "bridge".into(),
            ipam_driver: "default".into(),
            subnets: ["10.1.0.0/24".parse().unwrap()].into(),
        }],
        containers: vec![
            db,
            Container {
                joins: vec!["id-db".into()],
                ..running("agent")
            },
        ],
        ..Inventory::default()
    }
}

fn edited(edit: Edit) -> Inventory {
    let mut inventory = host();
    edit(&mut inventory);
    inventory
}

fn plan(to: Side, source: &Inventory, target: &Inventory, leave: &[&str]) -> Plan {
    let leave: Vec<_> = leave.iter().map(|text| text.parse().unwrap()).collect();
    let planner = Planner {
        to,
        source,
        target,
        own: &BTreeSet::new(),
        leave: &leave,
    };
    let mut plan = Plan::default();
    planner.fill(&mut plan, Obstacles::default());
    plan
}

/// Checks that a line has `part`, or that there are no lines if that is empty.
#[track_caller]
fn assert_has(lines: &[String], part: &str) {
    assert_eq!(lines.is_empty(), part.is_empty(), "{part}: {lines:?}");
    assert!(lines.join("\n").contains(part), "{part}: {lines:?}");
}

#[test]
fn blockers_of_a_move_name_their_objects() {
    let cases: [(Edit, &[&str], &str); 8] = [
        (|_| {}, &[], ""),
        (
            |h| h.containers[1].auto_remove = true,
            &["container:agent"],
            "agent has --rm",
        ),
        (
            |h| h.containers[1].state = "dead".into(),
            &[],
            "--leave container:agent",
        ),
        (
            |h| h.containers[1].state = "dead".into(),
            &["container:agent"],
            "",
        ),
        (
            |h| h.containers[0].state = "exited".into(),
            &[],
            "agent could not start again",
        ),
        (
            |h| h.running_tasks.push("web.1".into()),
            &[],
            "web.1; drain this node",
        ),
        (|_| {}, &["volume:row"], "volume:row names nothing"),
        (|_| {}, &["image:app"], "db needs the image app:latest"),
    ];
    for (edit, leave, part) in cases {
        assert_has(
            &plan(Side::Pontoon, &edited(edit), &Inventory::default(), leave).first,
            part,
        );
    }
}

#[test]
fn the_users_of_a_plugin_move_only_with_it() {
    let source = edited(|h| {
        h.plugins.push(Plugin {
            id: "id-nas".into(),
            name: "nas:latest".into(),
            is_enabled: true,
        });
        h.volumes[0].driver = "nas:latest".into();
        h.networks[0].ipam_driver = "nas".into();
        h.containers[1].log_driver = "docker.io/library/nas".into();
    });
    let mut target = Inventory::default();
    assert_has(&plan(Side::Pontoon, &source, &target, &[]).first, "");
    let first = plan(Side::Pontoon, &source, &target, &["plugin:nas"]).first;
    for object in ["volume rows", "network shop", "container agent"] {
        assert_has(&first, &format!("{object} needs the plugin nas:latest"));
    }
    target.plugins.clone_from(&source.plugins);
    target.plugins[0].id = "other".into();
    let first = plan(Side::Pontoon, &source, &target, &[]).first;
    assert_has(&first, "plugin nas:latest exists under Pontoon too");
    assert_eq!(
        plan(Side::Pontoon, &source, &target, &["plugin:nas"])
            .first
            .len(),
        2
    );

    let cases: [(Edit, &str); 3] = [
        (|h| h.plugins.clear(), "plugin nas:latest is missing"),
        (|h| h.plugins[0].is_enabled = false, "another name or state"),
        (|h| h.volumes.clear(), "volume rows is missing"),
    ];
    for (edit, part) in cases {
        let mut found = source.clone();
        edit(&mut found);
        assert_has(&differences(&source, &found, true), part);
    }
}

#[test]
fn only_an_unused_network_of_the_new_engine_is_replaced() {
    let mut target = edited(|h| {
        h.networks[0].id = "other".into();
        h.containers[0].id = "other".into();
    });
    let first = plan(Side::Pontoon, &host(), &target, &[]).first;
    for part in [
        "volume rows exists",
        "network shop has the name",
        "db has the name",
        "agent exists",
    ] {
        assert_has(&first, part);
    }
    target.containers.clear();
    target.volumes.clear();
    let plan = plan(Side::Pontoon, &host(), &target, &[]);
    assert_has(&plan.first, "");
    assert_has(&plan.steps, "unused network shop");
}

#[test]
fn the_way_back_is_blocked_by_what_docker_would_lack() {
    let dockers = edited(|h| h.volumes.clear());
    let recreate: Edit = |h| {
        h.containers[0].id = "new".into();
        h.containers[0].mounts.get_mut("/data").unwrap().source = "a".repeat(64);
    };
    let swap_names: Edit = |h| {
        h.containers[0].name = "agent".into();
        h.containers[1].name = "db".into();
    };
    let cases: [(Edit, &str); 4] = [
        (swap_names, ""),
        (recreate, "aaaa:/data"),
        (
            |h| h.networks[0].id = "new".into(),
            "db needs the network shop",
        ),
        (
            |h| h.containers[0].has_interfaces = true,
            "db has interfaces",
        ),
    ];
    for (edit, part) in cases {
        assert_has(
            &plan(Side::Docker, &edited(edit), &dockers, &[]).first,
            part,
        );
    }
}

#[test]
fn each_kind_of_difference_is_found() {
    let cases: [(Edit, &str); 11] = [
        (|h| h.images[0].id = "sha256:index".into(), ""),
        (
            |h| h.images[0].names.retain(|name| !name.contains('@')),
            "lacks a tag or digest",
        ),
        (|h| h.volumes.clear(), "volume rows is missing"),
        (
            |h| h.volumes[0].options = [("o".into(), "ro".into())].into(),
            "other labels or options",
        ),
        (|h| h.networks[0].subnets.clear(), "network shop"),
        (|h| h.containers[0].id = "new".into(), "db is missing"),
        (|h| h.containers[0].name = "sql".into(), "lacks the name db"),
        (
            |h| h.containers[0].state = "restarting".into(),
            "was running, and is restarting",
        ),
        (
            |h| h.containers[0].mounts.clear(),
            "lacks the mount rows:/data:rw",
        ),
        (
            |h| {
                h.containers[0]
                    .networks
                    .get_mut("shop")
                    .unwrap()
                    .ipv4
                    .push('0')
            },
            "lacks the address 10.1.0.2",
        ),
        (
            |h| h.containers[1].ports = h.containers[0].ports.clone(),
            "agent has gained the port",
        ),
    ];
    for (edit, part) in cases {
        assert_has(&differences(&host(), &edited(edit), true), part);
    }
}

#[test]
fn stopping_containers_is_no_change_but_starting_and_removing_them_is() {
    let stopped = edited(|h| h.containers[0].state = "exited".into());
    assert_eq!(change(&host(), &stopped), None);
    assert_eq!(change(&stopped, &host()).unwrap(), "container db");
    let fewer = edited(|h| h.volumes.clear());
    assert_eq!(change(&host(), &fewer).unwrap(), "volume rows");
    assert_eq!(change(&fewer, &host()).unwrap(), "volume rows");
}

#[test]
fn containers_start_after_those_that_they_need() {
    let names = |edit| {
        let inventory = edited(edit);
        let group =
            |group: &Vec<&Container>| group.iter().map(|c| &*c.name).collect::<Vec<_>>().join(" ");
        order::groups(&inventory)
            .iter()
            .map(group)
            .collect::<Vec<_>>()
    };
    assert_eq!(names(|h| h.containers.reverse()), ["db", "agent"]);
    assert_eq!(
        names(|h| h.containers[0].depends_on = [("id-agent".into(), true)].into()),
        ["db agent"]
    );
    let with_fixed_address = |h: &mut Inventory| {
        h.containers[1].has_fixed_address = true;
        h.containers.push(Container {
            name: "other".into(),
            state: "running".into(),
            ..Container::default()
        });
    };
    assert_eq!(names(with_fixed_address), ["db", "agent", "other"]);
}

proptest! {
    #[test]
    fn each_object_moves_or_stays_or_blocks_and_none_moves_without_its_needs(
        leave in prop::sample::subsequence(
            vec!["image:app", "volume:rows", "network:shop", "container:db", "container:agent"],
            0..=5,
        ),
    ) {
        let plan = plan(Side::Pontoon, &host(), &Inventory::default(), &leave);
        prop_assert_eq!(plan.leaves.len(), leave.len());
        prop_assert_eq!(plan.moves.len() + plan.leaves.len() + plan.first.len(), 5);
        let only_agent_stays = leave.iter().all(|name| *name == "container:agent");
        let both_stay = leave.contains(&"container:db") && leave.contains(&"container:agent");
        prop_assert_eq!(plan.is_ready(), only_agent_stays || both_stay);
    }
}
