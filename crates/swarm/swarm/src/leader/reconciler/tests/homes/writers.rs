//! A single writer never runs twice.

use super::*;

#[test]
fn an_update_stops_the_old_task_first() {
    let mut sim = start_with(keeper("data"));
    sim.update_service("db", |spec| {
        start_first(spec);
        force(spec);
    });
    for _ in 0..10 {
        sim.settle();
        sim.step_agents();
        let is_open =
            |task: &&pb::Task| task.observed() >= pb::TaskState::Starting && !task.ended();
        assert!(sim.tasks("db").into_iter().filter(is_open).count() <= 1);
    }
    assert_eq!(sim.running("db")[0].spec.as_ref().unwrap().force_update, 1);
}

#[test]
fn only_an_exit_during_an_outage_is_no_completion() {
    for (later, restarts) in [(0, 1), (120, 0)] {
        let mut sim = start_with(|spec| {
            keeper("data")(spec);
            let policy = spec
                .task
                .get_or_insert_default()
                .restart
                .get_or_insert_default();
            policy.set_condition(pb::restart_policy::RestartCondition::OnFailure);
        });
        for state in [Down, Ready] {
            sim.set_node_state("n2", state);
            sim.run();
        }
        sim.advance(later);
        let mut task = sim.running("db")[0].clone();
        let status = task.status.get_or_insert_default();
        status.set_state(pb::TaskState::Complete);
        status.timestamp = Some(sim.now.into());
        sim.tx(|tx| tx.update(task));
        sim.run();
        assert_eq!(sim.running("db").len(), restarts);
    }
}

/// Returns the most tasks of `db` that are open at once while the swarm settles.
fn most_open(sim: &mut Simulation) -> usize {
    let mut most = 0;
    for _ in 0..12 {
        sim.settle();
        sim.step_agents();
        sim.advance(30);
        let is_open =
            |task: &&pb::Task| task.observed() >= pb::TaskState::Starting && !task.ended();
        most = most.max(sim.tasks("db").into_iter().filter(is_open).count());
    }
    most
}

#[test]
fn start_first_stays_where_several_tasks_write_anyway() {
    let by_label = |sim: &mut Simulation| {
        sim.update_service("db", |spec| set_label(spec, homes::WRITERS, "many"))
    };
    let by_cron = |sim: &mut Simulation| sim.service("cron", 1, keeper("data"));
    let by_reader =
        |sim: &mut Simulation| sim.service("nginx", 1, |spec| mount(spec, "data", true));
    let cases: [(fn(&mut Simulation), _); 3] = [(by_label, 2), (by_cron, 2), (by_reader, 1)];
    for (prepare, expected) in cases {
        let mut sim = start_with(keeper("data"));
        prepare(&mut sim);
        sim.run();
        sim.update_service("db", |spec| {
            start_first(spec);
            force(spec);
        });
        assert_eq!(most_open(&mut sim), expected);
    }
}

#[test]
fn a_writer_on_a_share_waits_for_a_stopped_daemon_but_not_for_a_dead_node() {
    let mut sim = start_with(keeper("/mnt/nas"));
    let first = first_task(&sim, "db");
    report(
        &mut sim,
        &first,
        pb::TaskState::Running,
        "/mnt/nas",
        Reported::Share,
    );
    sim.set_node_state("n2", pb::node_status::State::Disconnected);
    sim.update_service("db", force);
    assert_eq!(most_open(&mut sim), 1);
    assert!(sim.running("db").is_empty());
    sim.set_node_state("n2", Down);
    assert_eq!(node_after_run(&mut sim), "n1");
    let marks = homes::Marks::of(sim.running("db")[0]).unwrap();
    assert_eq!(marks.shares.len(), 1);
}

#[test]
fn the_place_is_recorded_before_the_first_task_starts() {
    let mut sim = Simulation::new(2);
    sim.service("db", 1, keeper("data"));
    sim.settle();
    sim.set_node_state("n1", Down);
    sim.change_leader();
    assert_eq!(node_after_run(&mut sim), "");
    assert_eq!(sim.tasks("db").len(), 1);
}

#[test]
fn a_writer_on_a_share_that_loses_its_constraint_ends_before_the_next_one_starts() {
    let mut sim = start_with(keeper("/mnt/nas"));
    let first = first_task(&sim, "db");
    report(
        &mut sim,
        &first,
        pb::TaskState::Running,
        "/mnt/nas",
        Reported::Share,
    );
    sim.update_service("db", |spec| {
        let placement = spec
            .task
            .get_or_insert_default()
            .placement
            .get_or_insert_default();
        placement.constraints = vec!["node.hostname!=gone".into()];
    });
    sim.run();
    sim.change_node("n2", |node| describe(node, "gone", "disk"));
    sim.settle();
    assert!(
        sim.tasks("db")
            .iter()
            .all(|task| task.desired_state() != pb::TaskState::Running)
    );
    assert_eq!(node_after_run(&mut sim), "n1");
}
