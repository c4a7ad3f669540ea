//! Tasks and the nodes that have their volumes.

use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State::{Down, Ready};

use super::super::sim::{Simulation, set_replicas};
use crate::ext::TaskExt as _;
use crate::labels::ENGINE_ID;
use crate::{homes, records};

fn mount(spec: &mut pb::ServiceSpec, source: &str, readonly: bool) {
    let Some(pb::task_spec::Runtime::Container(container)) =
        &mut spec.task.get_or_insert_default().runtime
    else {
        panic!("no container");
    };
    let kind = if source.starts_with('/') {
        pb::mount::Type::Bind
    } else {
        pb::mount::Type::Volume
    };
    container.mounts.push(pb::Mount {
        r#type: kind.into(),
        source: source.into(),
        readonly,
        ..Default::default()
    });
}

/// It has a host port, which its old task holds during an update.
fn database(spec: &mut pb::ServiceSpec) {
    mount(spec, "data", false);
    spec.endpoint
        .get_or_insert_default()
        .ports
        .push(pb::PortConfig {
            published_port: 5432,
            publish_mode: pb::port_config::PublishMode::Host.into(),
            ..Default::default()
        });
}

fn stay(spec: &mut pb::ServiceSpec) {
    spec.annotations
        .get_or_insert_default()
        .labels
        .insert(homes::LABEL.into(), "true".into());
}

/// Starts the database on n2, which the scheduler would choose last.
fn start() -> Simulation {
    let mut sim = Simulation::new(2);
    sim.set_availability("n1", Availability::Pause);
    sim.service("db", 1, database);
    sim.service("web", 3, |_| {});
    sim.run();
    sim.set_availability("n1", Availability::Active);
    sim
}

fn node_after_run(sim: &mut Simulation) -> String {
    sim.run();
    sim.per_node("db").into_keys().collect()
}

#[test]
fn a_single_replica_prefers_its_home_and_says_when_it_has_left() {
    let mut sim = start();
    assert_eq!(homes::services_at_risk(&sim.state), ["db"]);
    sim.update_service("db", |spec| {
        spec.task.get_or_insert_default().force_update += 1
    });
    assert_eq!(node_after_run(&mut sim), "n2");
    sim.remove(Kind::Service, "db");
    sim.run();
    sim.change_leader();
    sim.service("db", 1, database);
    assert_eq!(node_after_run(&mut sim), "n2");
    assert_eq!(homes::remark(&sim.state, sim.running("db")[0]), None);
    sim.set_node_state("n2", Down);
    assert_eq!(node_after_run(&mut sim), "n1");
    assert!(
        homes::remark(&sim.state, sim.running("db")[0])
            .unwrap()
            .starts_with("moved without")
    );
}

#[test]
fn a_slot_that_stays_keeps_its_task_and_waits_until_it_is_released() {
    let mut sim = start();
    let first = sim.running("db")[0].id.clone();
    sim.update_service("db", stay);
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

fn release(sim: &mut Simulation, service: &str, to: Option<&str>) {
    let changes = homes::release(&sim.state, &sim.state.services[service], None, to);
    for (name, entries) in changes.unwrap().unwrap() {
        write(sim, &name, entries);
        sim.run();
    }
}

fn write(sim: &mut Simulation, name: &str, entries: records::Entries) {
    let now = sim.now;
    let mut new_id = crate::id::new_id;
    sim.tx(|tx| {
        records::write(
            &mut crate::pass::Pass {
                tx,
                now,
                new_id: &mut new_id,
            },
            name,
            entries,
        )
    });
}

fn keeper(source: &str) -> impl FnOnce(&mut pb::ServiceSpec) {
    move |spec| {
        mount(spec, source, false);
        stay(spec);
    }
}

fn constrain(spec: &mut pb::ServiceSpec, node: &str) {
    let placement = spec
        .task
        .get_or_insert_default()
        .placement
        .get_or_insert_default();
    placement.constraints = vec![format!("node.id=={node}")];
}

/// Starts `db` with its data on n2, which the scheduler would choose last.
fn start_with(spec: impl FnOnce(&mut pb::ServiceSpec)) -> Simulation {
    let mut sim = Simulation::new(2);
    sim.change_node("n2", |node| describe(node, "h2", "disk"));
    sim.set_availability("n1", Availability::Pause);
    sim.service("db", 1, spec);
    sim.service("web", 3, |_| {});
    sim.run();
    sim.set_availability("n1", Availability::Active);
    sim
}

fn describe(node: &mut pb::Node, name: &str, engine: &str) {
    node.description.get_or_insert_default().hostname = name.into();
    ENGINE_ID.set(&mut node.description, &engine.to_owned());
}

/// Returns the nodes of the tasks that should run, or their errors.
fn outcome(sim: &mut Simulation, service: &str) -> String {
    sim.run();
    let mut tasks = sim.tasks(service);
    tasks.retain(|task| task.should_run());
    tasks.sort_by_key(|task| task.slot);
    let shown = tasks
        .iter()
        .map(|task| task.node_id.clone() + &task.status.as_ref().unwrap().err);
    Vec::from_iter(shown).join(" ")
}

fn add_job(sim: &mut Simulation, name: &str, f: impl FnOnce(&mut pb::ServiceSpec)) {
    sim.service(name, 1, |spec| {
        let job = pb::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        };
        spec.mode = Some(pb::service_spec::Mode::ReplicatedJob(job));
        f(spec);
    });
    let mut service = sim.state.services[name].as_ref().clone();
    service.job_status.get_or_insert_default().job_iteration = Some(pb::Version::default());
    sim.tx(|tx| tx.update(service));
}

#[test]
fn data_outlasts_the_name_and_the_scale_of_its_service() {
    for source in ["data", "/srv/data/", "data-{{.Task.Slot}}"] {
        let mut sim = start_with(keeper(source));
        sim.update_service("db", |spec| set_replicas(spec, 2));
        assert_eq!(outcome(&mut sim, "db"), "n2 n1", "{source}");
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
fn without_the_label_the_replica_with_the_data_outlasts_a_scaling() {
    let mut sim = start_with(|spec| mount(spec, "data", false));
    for replicas in [4, 0, 2, 1] {
        sim.update_service("db", |spec| set_replicas(spec, replicas));
        sim.run();
    }
    assert_eq!(outcome(&mut sim, "db"), "n2");
}

#[test]
fn jobs_and_other_services_join_the_data_or_wait() {
    let mut sim = start_with(keeper("data"));
    add_job(&mut sim, "backup", |spec| mount(spec, "data", true));
    sim.service("readers", 2, |spec| {
        mount(spec, "data", true);
        stay(spec);
    });
    assert_eq!(outcome(&mut sim, "backup"), "n2");
    assert_eq!(outcome(&mut sim, "readers"), "n2 n2");

    add_job(&mut sim, "misplaced", |spec| {
        keeper("data")(spec);
        constrain(spec, "n1");
    });
    assert!(outcome(&mut sim, "misplaced").starts_with("waits for its volumes on node h2"));
    sim.set_node_state("n2", Down);
    add_job(&mut sim, "nightly", |spec| mount(spec, "data", false));
    assert!(outcome(&mut sim, "nightly").starts_with("waits for its volumes on node h2"));
    release(&mut sim, "nightly", None);
    assert_eq!(outcome(&mut sim, "nightly"), "n1");
    sim.set_node_state("n2", Ready);
    sim.remove(Kind::Service, "nightly");
    sim.run();
    add_job(&mut sim, "nightly", |spec| mount(spec, "data", false));
    assert_eq!(outcome(&mut sim, "nightly"), "n2");
}

#[test]
fn a_job_joins_the_folder_that_contains_its_own() {
    for (source, expected) in [("/srv/db/wal", "n2"), ("/srv/db2", "n1")] {
        let mut sim = start_with(keeper("/srv/db"));
        add_job(&mut sim, "backup", |spec| {
            mount(spec, source, true);
            stay(spec);
        });
        assert_eq!(outcome(&mut sim, "backup"), expected, "{source}");
    }

    let mut sim = start_with(keeper("/srv/db"));
    sim.set_node_state("n2", Down);
    add_job(&mut sim, "backup", keeper("/srv/db/wal"));
    assert!(outcome(&mut sim, "backup").starts_with("waits"));
    release(&mut sim, "backup", None);
    assert_eq!(outcome(&mut sim, "backup"), "n1");
}

#[test]
fn a_slot_keeps_its_node_when_its_mounts_change() {
    for (before, after, expected) in [
        ("/a", "/b", "n2"),
        ("a", "/b", "n2"),
        ("/a", "b", "n2"),
        ("a", "b", "n1"),
    ] {
        let mut sim = start_with(keeper(before));
        sim.remove(Kind::Service, "db");
        sim.run();
        sim.service("db", 1, keeper(after));
        assert_eq!(outcome(&mut sim, "db"), expected, "{before} {after}");
    }
}

#[test]
fn constraints_may_ask_for_a_second_copy_and_then_nobody_guesses() {
    let mut sim = start_with(keeper("data"));
    sim.service("standby", 1, |spec| {
        keeper("data")(spec);
        constrain(spec, "n1");
    });
    assert_eq!(outcome(&mut sim, "standby"), "n1");
    assert!(
        homes::remark(&sim.state, sim.running("standby")[0])
            .unwrap()
            .ends_with("on node h2")
    );
    add_job(&mut sim, "backup", keeper("data"));
    assert!(outcome(&mut sim, "backup").starts_with("waits because several nodes"));
    release(&mut sim, "backup", Some("n1"));
    assert_eq!(outcome(&mut sim, "backup"), "n1");
}

#[test]
fn services_that_start_together_share_their_new_volume_but_no_folder() {
    for (source, expected) in [
        ("data", "n1"),
        ("/mnt/share", "n2"),
        ("/run/docker.sock", "n2"),
    ] {
        let mut sim = Simulation::new(2);
        sim.service("a", 1, keeper(source));
        sim.service("b", 1, keeper(source));
        assert_eq!(outcome(&mut sim, "a"), "n1");
        assert_eq!(outcome(&mut sim, "b"), expected, "{source}");
    }
}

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
fn an_update_stops_the_old_task_first() {
    let mut sim = start_with(keeper("data"));
    sim.update_service("db", |spec| {
        spec.update
            .get_or_insert_default()
            .set_order(pb::update_config::UpdateOrder::StartFirst);
        spec.task.get_or_insert_default().force_update += 1;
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
