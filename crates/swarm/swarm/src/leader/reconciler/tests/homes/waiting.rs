//! A task waits for its data, unless nothing ties it.

use super::*;

#[test]
fn a_service_that_opts_out_fails_over_and_says_so() {
    let mut sim = start();
    sim.update_service("db", |spec| set_label(spec, homes::LABEL, "false"));
    sim.set_node_state("n2", Down);
    assert_eq!(node_after_run(&mut sim), "n1");
    let remark = homes::remark(&sim.state, sim.running("db")[0]).unwrap();
    assert!(remark.starts_with("moved without"), "{remark}");
    sim.set_node_state("n2", Ready);
    add_job(&mut sim, "backup", |spec| mount(spec, "data", true));
    assert_eq!(outcome(&mut sim, "backup"), "n1");
}

#[test]
fn a_slot_that_stays_keeps_its_task_and_waits_until_it_is_released() {
    let mut sim = start();
    let first = sim.running("db")[0].id.clone();
    sim.set_node_state("n2", Down);
    sim.change_leader();
    sim.run();
    assert!(homes::is_waiting(&sim.state, &sim.state.tasks[&first]));
    sim.set_node_state("n2", Ready);
    sim.run();
    assert_eq!(sim.running("db")[0].id, first);

    sim.set_availability("n2", Availability::Drain);
    assert_eq!(node_after_run(&mut sim), "");
    sim.remove(Kind::Node, "n2");
    assert_eq!(node_after_run(&mut sim), "");
    release(&mut sim, "db", None);
    assert_eq!(node_after_run(&mut sim), "n1");
}

#[test]
fn data_outlasts_the_name_and_the_scale_of_its_service() {
    for source in ["data", "/srv/data/", "data-{{.Task.Slot}}"] {
        let mut sim = start_with(keeper(source));
        sim.update_service("db", |spec| set_replicas(spec, 2));
        let expected = if source.contains("Slot") {
            "n2 n1"
        } else {
            "n2 n2"
        };
        assert_eq!(outcome(&mut sim, "db"), expected, "{source}");
        sim.remove(Kind::Service, "db");
        sim.service("postgres", 1, keeper(source));
        sim.settle();
        assert!(
            sim.tasks("postgres")[0].node_id.is_empty(),
            "the former task has the data open"
        );
        assert_eq!(outcome(&mut sim, "postgres"), "n2", "{source}");

        // The first name follows the second one's data, too.
        sim.set_availability("n2", Availability::Drain);
        sim.run();
        release(&mut sim, "postgres", Some("n1"));
        sim.set_availability("n2", Availability::Active);
        sim.remove(Kind::Service, "postgres");
        sim.service("db", 1, keeper(source));
        assert_eq!(outcome(&mut sim, "db"), "n1", "{source}");
    }
}

#[test]
fn the_replica_with_the_data_outlasts_a_scaling() {
    let mut sim = start_with(|spec| mount(spec, "data", false));
    for replicas in [4, 0, 2, 1] {
        sim.update_service("db", |spec| set_replicas(spec, replicas));
        sim.run();
    }
    assert_eq!(outcome(&mut sim, "db"), "n2");
}

#[test]
fn a_node_that_rejects_the_first_task_ties_nothing() {
    let mut sim = Simulation::new(2);
    sim.service("db", 1, keeper("/srv/db"));
    sim.settle();
    let first = sim.tasks("db")[0].id.clone();
    report(
        &mut sim,
        &first,
        pb::TaskState::Rejected,
        "/srv/db",
        Reported::Unknown,
    );
    sim.set_availability("n1", Availability::Pause);
    assert_eq!(node_after_run(&mut sim), "n2");
}

#[test]
fn only_a_volume_that_its_last_writer_has_left_empty_ties_nothing() {
    for (replicas, label, expected) in [(1, None, "n1"), (2, None, ""), (1, Some("true"), "")] {
        let mut sim = start_with(|spec| {
            keeper("data")(spec);
            set_replicas(spec, replicas);
            if let Some(value) = label {
                set_label(spec, homes::LABEL, value);
            }
        });
        let first = first_task(&sim, "db");
        sim.set_availability("n2", Availability::Drain);
        sim.settle();
        report(
            &mut sim,
            &first,
            pb::TaskState::Shutdown,
            "data",
            Reported::Empty,
        );
        assert_eq!(node_after_run(&mut sim), expected, "{replicas} {label:?}");
    }
}

#[test]
fn an_images_volume_ties_only_beside_a_named_one() {
    for (source, expected) in [("/run/docker.sock", "n1"), ("data", "n2")] {
        let mut sim = start_with(keeper(source));
        let first = first_task(&sim, "db");
        report(
            &mut sim,
            &first,
            pb::TaskState::Running,
            homes::IMAGE_VOLUMES,
            Reported::Local,
        );
        report(
            &mut sim,
            &first,
            pb::TaskState::Failed,
            "data",
            Reported::Empty,
        );
        assert_eq!(node_after_run(&mut sim), "n2");
        let marks = homes::Marks::of(sim.running("db")[0]).unwrap();
        assert!(marks.has_image_volumes);
        sim.set_node_state("n2", Down);
        assert_eq!(node_after_run(&mut sim), expected);
    }
}

#[test]
fn a_released_task_takes_an_old_copy_only_if_it_is_chosen() {
    let mut sim = start_with(keeper("data"));
    sim.set_availability("n2", Availability::Drain);
    sim.set_availability("n1", Availability::Pause);
    sim.run();
    release(&mut sim, "db", None);
    sim.set_availability("n2", Availability::Active);
    assert!(outcome(&mut sim, "db").contains("a copy of its data that was left behind"));
    release(&mut sim, "db", Some("n2"));
    assert_eq!(outcome(&mut sim, "db"), "n2");
}
