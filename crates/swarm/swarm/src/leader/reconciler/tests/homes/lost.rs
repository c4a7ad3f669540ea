//! The leader tells a task which volumes its node must not create anew.

use super::*;

fn start_with_data() -> Simulation {
    let mut sim = start_with(keeper("data"));
    let first = first_task(&sim, "db");
    report(
        &mut sim,
        &first,
        pb::TaskState::Running,
        "data",
        Reported::Local,
    );
    sim
}

fn expected(sim: &Simulation, service: &str) -> String {
    let mut tasks = sim.tasks(service);
    tasks.retain(|task| task.should_run());
    assert!(!tasks.is_empty());
    assert!(tasks.iter().all(|task| task.node_id == "n2"));
    let names = tasks.iter().flat_map(|task| homes::expected_volumes(task));
    Vec::from_iter(names).join(" ")
}

#[test]
fn a_new_writer_expects_a_volume_that_another_waits_for() {
    let mut sim = start_with_data();
    sim.set_availability("n2", Availability::Drain);
    sim.run();
    sim.service("writer", 1, keeper("data"));
    sim.service("reader", 1, |spec| {
        mount(spec, "data", true);
        mount(spec, "logs", false);
    });
    sim.run();
    sim.set_availability("n2", Availability::Active);
    sim.run();
    let all = ["db", "writer", "reader"].map(|service| expected(&sim, service));
    assert_eq!(all, ["data", "data", ""]);
}

#[test]
fn no_replica_expects_a_volume_that_was_left_empty() {
    let mut sim = start_with_data();
    sim.update_service("db", |spec| {
        set_replicas(spec, 2);
        constrain(spec, "n2");
    });
    sim.run();
    let old = Vec::from_iter(sim.running("db").iter().map(|task| task.id.clone()));
    sim.set_availability("n2", Availability::Drain);
    sim.settle();
    for task in old {
        report(
            &mut sim,
            &task,
            pb::TaskState::Shutdown,
            "data",
            Reported::Empty,
        );
    }
    sim.run();
    sim.set_availability("n2", Availability::Active);
    sim.run();
    assert_eq!(expected(&sim, "db"), "");
}

#[test]
fn a_global_task_needs_a_volume_only_while_a_replica_does() {
    let mut sim = start_with_data();
    let borrowers = |sim: &mut Simulation, name: &str| {
        sim.service(name, 1, |spec| {
            spec.mode = Some(pb::service_spec::Mode::Global(pb::GlobalService {}));
            mount(spec, "data", false);
        });
        sim.run();
        let mut tasks = sim.running(name);
        tasks.retain(|task| !homes::Marks::of(task).unwrap().borrowed.is_empty());
        Vec::from_iter(tasks.iter().map(|task| task.node_id.clone())).join(" ")
    };
    assert_eq!(borrowers(&mut sim, "first"), "n2");
    sim.update_service("db", |spec| container(spec).mounts.clear());
    sim.run();
    assert_eq!(borrowers(&mut sim, "second"), "");
}
