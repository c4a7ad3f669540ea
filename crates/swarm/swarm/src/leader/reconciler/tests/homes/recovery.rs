//! The managers find data of which they have no record, or an outdated one.

use super::*;

#[test]
fn a_host_that_joins_again_is_known_by_its_name_and_its_disk() {
    for (name, engine, expected) in [
        ("h2", "disk", "n3"),
        ("h2", "reinstalled", "--to n3` starts it there"),
        ("clone", "disk", "without them"),
    ] {
        for joins_first in [true, false] {
            let mut sim = start_with(keeper("data"));
            sim.set_node_state("n2", Down);
            for joins in [joins_first, !joins_first] {
                if joins {
                    sim.node("n3", |node| describe(node, name, engine));
                } else {
                    sim.remove(Kind::Node, "n2");
                }
                sim.run();
            }
            let outcome = outcome(&mut sim, "db");
            assert!(outcome.ends_with(expected), "{outcome}");
        }
    }
}

#[test]
fn records_of_0_5_0_are_taken_over_and_removed() {
    for holder in ["n1", "n2"] {
        let mut sim = Simulation::new(2);
        let former = [("service", "removed"), ("volumes", "data"), ("1", holder)];
        let former = records::Entries::from(former.map(|(key, value)| (key.into(), value.into())));
        write(&mut sim, "homes/former", former);
        sim.service("db", 1, keeper("data"));
        assert_eq!(outcome(&mut sim, "db"), holder);
        assert_eq!(records::with_prefix(&sim.state, "homes/").count(), 0);
    }
}

#[test]
fn a_deploy_finds_data_that_no_task_has_written() {
    use homes::Finding::{Data, Device, Empty, Missing, Plugin, Share};
    let data = |digest: &str| Data {
        digest: Some(digest.into()),
    };
    for (source, on_n1, on_n2, expected) in [
        ("data", Some(Empty), Some(data("a")), "n2"),
        ("/srv/db", Some(Empty), Some(data("a")), "n2"),
        ("/srv/db", Some(data("a")), Some(data("a")), "n1"),
        ("/srv/db", Some(Share), Some(data("a")), "n1"),
        (
            "data",
            Some(data("a")),
            Some(data("b")),
            "waits because several",
        ),
        ("indexed", Some(Empty), None, "n2"),
        ("data", Some(Missing), Some(Device), "n2"),
        ("data", Some(Device), Some(Device), "waits because several"),
        ("data", Some(Missing), Some(Plugin), "n2"),
        ("data", Some(Plugin), Some(Plugin), "n1"),
    ] {
        let mut sim = Simulation::new(2);
        write(
            &mut sim,
            "node/n2",
            [("volume/indexed".into(), String::new())].into(),
        );
        sim.service("db", 0, keeper(source));
        let mut findings = homes::Findings::new();
        for (node, finding) in [("n1", on_n1), ("n2", on_n2)] {
            findings.extend(
                finding.map(|own| (node.into(), [(homes::Place::new(source), own)].into())),
            );
        }
        let spec = sim.state.services["db"].spec.clone().unwrap();
        for (name, entries) in homes::adopt(&sim.state, &spec, &findings).unwrap().0 {
            write(&mut sim, &name, entries);
        }
        sim.update_service("db", |spec| set_replicas(spec, 1));
        let outcome = outcome(&mut sim, "db");
        assert!(outcome.starts_with(expected), "{source}: {outcome}");
    }
}

fn run_pontoon(sim: &mut Simulation) {
    for node in ["n1", "n2"] {
        sim.change_node(node, |node| {
            let engine = node
                .description
                .get_or_insert_default()
                .engine
                .get_or_insert_default();
            engine.engine_version = "28+pontoon".into();
        });
    }
}

#[test]
fn restored_managers_take_the_newest_copy_or_wait() {
    for (is_announced, expected) in [(true, "n1"), (false, "waits because several nodes")] {
        let mut sim = start_with(keeper("data"));
        run_pontoon(&mut sim);
        let marks = homes::Marks::of(sim.running("db")[0]).unwrap();
        let newer = pb::DataClaim {
            place: "data".into(),
            writer: "db.1".into(),
            generation: marks.generations[&homes::Place::new("data")] + 60,
            ..Default::default()
        };
        sim.advance(3600);
        sim.set_node_state("n1", pb::node_status::State::Unknown);
        if is_announced {
            change(&mut sim, homes::await_nodes);
            sim.set_node_state("n1", Down);
        }
        let first = first_task(&sim, "db");
        report(
            &mut sim,
            &first,
            pb::TaskState::Failed,
            "data",
            Reported::Unknown,
        );
        assert!(outcome(&mut sim, "db").starts_with("waits until node"));
        let claims = [newer];
        assert!(homes::has_news(&sim.state, "n1", &claims, sim.now));
        change(&mut sim, |pass| {
            homes::note_claims(pass, "n1", "h1", &claims)
        });
        change(&mut sim, |pass| homes::note_claims(pass, "n2", "h2", &[]));
        sim.set_node_state("n1", Ready);
        let outcome = outcome(&mut sim, "db");
        assert!(outcome.starts_with(expected), "{outcome}");
        assert!(!homes::has_news(&sim.state, "n1", &claims, sim.now));
    }
}

#[test]
fn restored_managers_find_data_that_was_first_written_after_their_backup() {
    for has_answered in [true, false] {
        let mut sim = Simulation::new(2);
        run_pontoon(&mut sim);
        sim.service("db", 0, keeper("data"));
        sim.advance(3600);
        change(&mut sim, homes::await_nodes);
        change(&mut sim, |pass| homes::note_claims(pass, "n1", "h1", &[]));
        sim.update_service("db", |spec| set_replicas(spec, 1));
        assert!(outcome(&mut sim, "db").starts_with("waits until node"));
        if has_answered {
            let claims = [pb::DataClaim {
                place: "data".into(),
                writer: "db.1".into(),
                generation: 60,
                ..Default::default()
            }];
            change(&mut sim, |pass| {
                homes::note_claims(pass, "n2", "h2", &claims)
            });
            assert_eq!(outcome(&mut sim, "db"), "n2");
            let marks = homes::Marks::of(sim.running("db")[0]).unwrap();
            assert!(marks.has_image_volumes);
        } else {
            homes::check_release(&sim.state, &sim.state.services["db"]).unwrap_err();
            release(&mut sim, "db", Some("n1"));
            assert_eq!(outcome(&mut sim, "db"), "n1");
        }
    }
}
