//! Large services: the leader's batches, and stored numbers beyond the limits.

use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::placement_preference::Preference;
use swarm_wire::pb::service_spec::Mode;

use super::super::BATCH;
use super::super::sim::{Simulation, set_image, set_replicas};
use crate::ext::TaskExt as _;

const MANY: usize = 3 * BATCH + 1;

/// Runs reconciler and agents until nothing changes. Checks that no pass changes more than `most` objects.
#[track_caller]
fn run_in_batches(sim: &mut Simulation, most: usize) {
    for _ in 0..200 {
        let before = sim.state.clone();
        if sim.pass() {
            let changes = before.diff(&sim.state).len();
            assert!(changes <= most, "{changes} changes");
            continue;
        }
        sim.step_agents();
        if before.diff(&sim.state).is_empty() {
            return;
        }
    }
    panic!("the reconciler does not come to an end");
}

#[test]
fn many_tasks_are_created_moved_updated_and_removed_in_batches() {
    let most = 2 * BATCH + 10;
    let mut sim = Simulation::new(1);
    sim.set_availability("n1", Availability::Drain);
    sim.service("web", MANY as u64, |spec| {
        spec.update = Some(Default::default())
    });
    run_in_batches(&mut sim, most);
    assert_eq!(sim.tasks("web").len(), MANY);

    sim.set_availability("n1", Availability::Active);
    run_in_batches(&mut sim, most);
    assert_eq!(sim.running("web").len(), MANY);

    sim.node("n2", |_| {});
    sim.set_availability("n1", Availability::Drain);
    run_in_batches(&mut sim, most);
    assert_eq!(sim.per_node("web"), [("n2".into(), MANY)].into());

    sim.update_service("web", |spec| set_image(spec, "b"));
    run_in_batches(&mut sim, most);
    let mut running = sim.running("web");
    running.retain(|task| crate::is_up_to_date(&sim.state, task));
    assert_eq!(running.len(), MANY);

    sim.update_service("web", |spec| set_replicas(spec, BATCH as u64));
    run_in_batches(&mut sim, most);
    assert_eq!(sim.running("web").len(), BATCH);
    sim.remove(Kind::Service, "web");
    run_in_batches(&mut sim, most);
    assert!(sim.state.tasks.is_empty());
    sim.check_leaks();
}

#[test]
fn a_batch_has_fewer_tasks_if_they_are_large() {
    let mut sim = Simulation::new(1);
    sim.service("web", 100, |spec| {
        let labels = &mut spec.annotations.get_or_insert_default().labels;
        labels.insert("large".into(), "x".repeat(200 << 10));
    });
    run_in_batches(&mut sim, 50);
    assert_eq!(sim.running("web").len(), 100);
}

#[test]
fn a_small_service_does_not_wait_for_a_large_one() {
    let mut sim = Simulation::new(1);
    sim.service("large", 50_000, |_| {});
    sim.pass();
    sim.service("small", 1, |_| {});
    sim.pass();
    sim.pass();
    assert_eq!(sim.tasks("small")[0].observed(), pb::TaskState::Assigned);
    assert!(sim.tasks("large").len() <= 3 * BATCH);
}

#[test]
fn a_service_stored_with_too_many_replicas_keeps_its_slots_until_it_is_corrected() {
    let mut sim = Simulation::new(2);
    sim.service("web", 4, |_| {});
    sim.run();
    sim.update_service("web", |spec| set_replicas(spec, 80_000_000));
    sim.service("job", 0, |spec| {
        spec.mode = Some(Mode::ReplicatedJob(pb::ReplicatedJob {
            max_concurrent: 80_000_000,
            total_completions: 80_000_000,
        }));
    });
    sim.change_leader();
    sim.set_availability("n1", Availability::Drain);
    sim.run();
    assert_eq!(sim.per_node("web"), [("n2".into(), 4)].into());
    assert!(sim.tasks("job").is_empty());

    sim.update_service("web", |spec| set_replicas(spec, 6));
    sim.run();
    assert_eq!(sim.running("web").len(), 6);
}

#[test]
fn stored_preferences_do_not_overflow_the_stack() {
    let mut sim = Simulation::new(1);
    let preference = pb::PlacementPreference {
        preference: Some(Preference::Spread(Default::default())),
    };
    sim.service("web", 1, |spec| {
        let placement = spec
            .task
            .as_mut()
            .unwrap()
            .placement
            .get_or_insert_default();
        placement.preferences = vec![preference; 100_000];
    });
    sim.run();
    assert_eq!(sim.running("web").len(), 1);
}
