//! Tasks and the nodes that have their volumes.

use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::data_report::Kind as Reported;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State::{Down, Ready};
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;

use super::super::sim::{Simulation, set_replicas};
use crate::ext::TaskExt as _;
use crate::labels::ENGINE_ID;
use crate::leader::dispatcher::status_reports;
use crate::pass::Pass;
use crate::{homes, records};

pub(super) fn mount(spec: &mut pb::ServiceSpec, source: &str, readonly: bool) {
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
pub(super) fn database(spec: &mut pb::ServiceSpec) {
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

pub(super) fn set_label(spec: &mut pb::ServiceSpec, key: &str, value: &str) {
    let labels = &mut spec.annotations.get_or_insert_default().labels;
    labels.insert(key.into(), value.into());
}

pub(super) fn spread(spec: &mut pb::ServiceSpec) {
    let task = spec.task.get_or_insert_default();
    task.placement.get_or_insert_default().max_replicas = 1;
}

pub(super) fn force(spec: &mut pb::ServiceSpec) {
    spec.task.get_or_insert_default().force_update += 1;
}

pub(super) fn start_first(spec: &mut pb::ServiceSpec) {
    let update = spec.update.get_or_insert_default();
    update.set_order(pb::update_config::UpdateOrder::StartFirst);
}

/// Lets the node of a task report its state with something about one place.
pub(super) fn report(
    sim: &mut Simulation,
    task: &str,
    state: pb::TaskState,
    place: &str,
    kind: Reported,
) {
    let now = sim.now;
    let update = TaskStatusUpdate {
        task_id: task.into(),
        status: Some(pb::TaskStatus {
            state: state.into(),
            timestamp: Some(now.into()),
            ..Default::default()
        }),
        data: vec![pb::DataReport {
            place: place.into(),
            kind: kind.into(),
        }],
    };
    sim.tx(|tx| status_reports::apply(tx, "", &update, now));
}

pub(super) fn first_task(sim: &Simulation, service: &str) -> String {
    sim.running(service)[0].id.clone()
}

/// Starts the database on n2, which the scheduler would choose last.
pub(super) fn start() -> Simulation {
    let mut sim = Simulation::new(2);
    sim.set_availability("n1", Availability::Pause);
    sim.service("db", 1, database);
    sim.service("web", 3, |_| {});
    sim.run();
    sim.set_availability("n1", Availability::Active);
    sim
}

pub(super) fn node_after_run(sim: &mut Simulation) -> String {
    sim.run();
    sim.per_node("db").into_keys().collect()
}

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

pub(super) fn release(sim: &mut Simulation, service: &str, to: Option<&str>) {
    let changes = homes::release(&sim.state, &sim.state.services[service], None, to);
    for (name, entries) in changes.unwrap().unwrap() {
        write(sim, &name, entries);
        sim.run();
    }
}

pub(super) fn write(sim: &mut Simulation, name: &str, entries: records::Entries) {
    change(sim, |pass| records::write(pass, name, entries));
}

pub(super) fn change(
    sim: &mut Simulation,
    f: impl FnOnce(&mut Pass) -> Result<(), raft_store::Error>,
) {
    let now = sim.now;
    sim.tx(|tx| Pass::once(tx, now, f));
}

pub(super) fn keeper(source: &str) -> impl FnOnce(&mut pb::ServiceSpec) {
    move |spec| mount(spec, source, false)
}

pub(super) fn constrain(spec: &mut pb::ServiceSpec, node: &str) {
    let placement = spec
        .task
        .get_or_insert_default()
        .placement
        .get_or_insert_default();
    placement.constraints = vec![format!("node.id=={node}")];
}

/// Starts `db` with its data on n2, which the scheduler would choose last.
pub(super) fn start_with(spec: impl FnOnce(&mut pb::ServiceSpec)) -> Simulation {
    let mut sim = Simulation::new(2);
    sim.change_node("n2", |node| describe(node, "h2", "disk"));
    sim.set_availability("n1", Availability::Pause);
    sim.service("db", 1, spec);
    sim.service("web", 3, |_| {});
    sim.run();
    sim.set_availability("n1", Availability::Active);
    sim
}

pub(super) fn describe(node: &mut pb::Node, name: &str, engine: &str) {
    node.description.get_or_insert_default().hostname = name.into();
    ENGINE_ID.set(&mut node.description, &engine.to_owned());
}

/// Returns the nodes of the tasks that should run, or their errors.
pub(super) fn outcome(sim: &mut Simulation, service: &str) -> String {
    sim.run();
    let mut tasks = sim.tasks(service);
    tasks.retain(|task| task.should_run());
    tasks.sort_by_key(|task| task.slot);
    let shown = tasks
        .iter()
        .map(|task| task.node_id.clone() + &task.status.as_ref().unwrap().err);
    Vec::from_iter(shown).join(" ")
}

pub(super) fn add_job(sim: &mut Simulation, name: &str, f: impl FnOnce(&mut pb::ServiceSpec)) {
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
fn jobs_and_other_services_join_the_data_or_wait() {
    let mut sim = start_with(keeper("data"));
    add_job(&mut sim, "backup", |spec| mount(spec, "data", true));
    sim.service("readers", 2, |spec| {
        mount(spec, "data", true);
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
fn services_that_start_together_share_their_new_data() {
    for (source, expected) in [
        ("data", "n1"),
        ("/srv/uploads", "n1"),
        ("/var/log", "n2"),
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
fn a_rule_that_spreads_replicas_gives_each_its_copy_and_a_host_port_is_refused() {
    let mut sim = start();
    let mut spec = sim.state.services["db"].spec.clone().unwrap();
    set_replicas(&mut spec, 2);
    let refusal = homes::check_replicas(&sim.state, &spec).unwrap_err();
    assert!(refusal.contains("the host's port 5432"), "{refusal}");
    spread(&mut spec);
    homes::check_replicas(&sim.state, &spec).unwrap();
    sim.update_service("db", |own| *own = spec);
    assert_eq!(outcome(&mut sim, "db"), "n2 n1");
    sim.update_service("db", force);
    assert_eq!(outcome(&mut sim, "db"), "n2 n1");
}

#[test]
fn a_reader_claims_no_place_and_follows_the_writer() {
    let mut sim = Simulation::new(2);
    sim.service("nginx", 1, |spec| mount(spec, "data", true));
    assert_eq!(outcome(&mut sim, "nginx"), "n1");
    sim.service("backup", 1, |spec| {
        mount(spec, "data", true);
        mount(spec, "rows", true);
        mount(spec, "archive", false);
        constrain(spec, "n1");
    });
    sim.run();
    sim.service("db", 1, keeper("rows"));
    assert_eq!(outcome(&mut sim, "db"), "n1");
    sim.service("app", 1, |spec| {
        keeper("data")(spec);
        constrain(spec, "n2");
    });
    assert_eq!(outcome(&mut sim, "app"), "n2");
    assert_eq!(outcome(&mut sim, "nginx"), "n2");
    let backup = outcome(&mut sim, "backup");
    assert!(
        backup.starts_with("waits because its volumes are on different nodes"),
        "{backup}"
    );
}

#[test]
fn a_stacks_volumes_begin_on_one_node_unless_they_belong_to_a_cluster() {
    let mut sim = Simulation::new(3);
    for (name, image, volumes, expected) in [
        ("db", "postgres", "db", "n1"),
        ("app", "app", "html", "n1"),
        ("backup", "restic", "db html", "n1"),
        ("standby", "postgres", "standby", "n2"),
    ] {
        sim.service(name, 1, |spec| {
            super::super::sim::set_image(spec, image);
            set_label(spec, "com.docker.stack.namespace", "shop");
            volumes
                .split(' ')
                .for_each(|volume| mount(spec, volume, false));
        });
        assert_eq!(outcome(&mut sim, name), expected, "{name}");
    }
}

#[test]
fn a_deploy_finds_data_that_no_task_has_written() {
    use homes::Finding::{Data, Empty, Share};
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

#[test]
fn restored_managers_take_the_newest_copy_or_wait() {
    for (is_announced, expected) in [(true, "n1"), (false, "waits because several nodes")] {
        let mut sim = start_with(keeper("data"));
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

#[test]
fn a_new_writer_of_a_folder_stops_no_reader_of_a_file_in_it() {
    let mut sim = Simulation::new(2);
    sim.service("proxy", 2, |spec| mount(spec, "/srv/proxy.yml", true));
    sim.run();
    sim.service("browser", 1, keeper("/srv"));
    sim.run();
    assert_eq!(sim.tasks("proxy").len(), 2);
    sim.update_service("proxy", force);
    sim.run();
    assert_eq!(sim.running("proxy").len(), 2);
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
