//! Tasks and the nodes that have their volumes.

mod lost;
mod moves;
mod recovery;
mod sharing;
mod waiting;
mod writers;

use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::data_report::Kind as Reported;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State::{Down, Ready};
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;

use super::super::sim::{Simulation, set_image, set_replicas};
use crate::ext::TaskExt as _;
use crate::labels::ENGINE_ID;
use crate::leader::dispatcher::status_reports;
use crate::pass::Pass;
use crate::{homes, records};

fn container(spec: &mut pb::ServiceSpec) -> &mut pb::ContainerSpec {
    let Some(pb::task_spec::Runtime::Container(container)) =
        &mut spec.task.get_or_insert_default().runtime
    else {
        panic!("no container");
    };
    container
}

fn mount(spec: &mut pb::ServiceSpec, source: &str, readonly: bool) {
    let kind = if source.starts_with('/') {
        pb::mount::Type::Bind
    } else {
        pb::mount::Type::Volume
    };
    container(spec).mounts.push(pb::Mount {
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

fn set_label(spec: &mut pb::ServiceSpec, key: &str, value: &str) {
    let labels = &mut spec.annotations.get_or_insert_default().labels;
    labels.insert(key.into(), value.into());
}

fn spread(spec: &mut pb::ServiceSpec) {
    let task = spec.task.get_or_insert_default();
    task.placement.get_or_insert_default().max_replicas = 1;
}

fn force(spec: &mut pb::ServiceSpec) {
    spec.task.get_or_insert_default().force_update += 1;
}

fn start_first(spec: &mut pb::ServiceSpec) {
    let update = spec.update.get_or_insert_default();
    update.set_order(pb::update_config::UpdateOrder::StartFirst);
}

/// Lets the node of a task report its state with something about one place.
fn report(sim: &mut Simulation, task: &str, state: pb::TaskState, place: &str, kind: Reported) {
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

fn first_task(sim: &Simulation, service: &str) -> String {
    sim.running(service)[0].id.clone()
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

fn release(sim: &mut Simulation, service: &str, to: Option<&str>) {
    let changes = homes::release(&sim.state, &sim.state.services[service], None, to);
    for (name, entries) in changes.unwrap().unwrap() {
        write(sim, &name, entries);
        sim.run();
    }
}

fn write(sim: &mut Simulation, name: &str, entries: records::Entries) {
    change(sim, |pass| records::write(pass, name, entries));
}

fn change(sim: &mut Simulation, f: impl FnOnce(&mut Pass) -> Result<(), raft_store::Error>) {
    let now = sim.now;
    sim.tx(|tx| Pass::once(tx, now, f));
}

fn keeper(source: &str) -> impl FnOnce(&mut pb::ServiceSpec) {
    move |spec| mount(spec, source, false)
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
