//! The reconciler on a real store.

use std::time::{Duration, Instant};

use crate::testing::open_store;
use raft_store::{Error, Store};
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use crate::control::Control;
use crate::ext::TaskExt;
use crate::leader::background::Background;

fn named(name: &str) -> Option<pb::Annotations> {
    Some(pb::Annotations {
        name: name.into(),
        ..Default::default()
    })
}

fn node(id: &str) -> pb::Node {
    pb::Node {
        id: id.into(),
        spec: Some(pb::NodeSpec::default()),
        status: Some(pb::NodeStatus {
            state: pb::node_status::State::Ready.into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Reports the states of all tasks of the service up to RUNNING, as agents would: one transaction for each state.
async fn run_agents(store: &Store, service: &str) {
    let states = [
        pb::TaskState::Accepted,
        pb::TaskState::Preparing,
        pb::TaskState::Ready,
        pb::TaskState::Starting,
        pb::TaskState::Running,
    ];
    for state in states {
        let reported: Result<(), Error> = store
            .update(|tx| {
                let tasks: Vec<_> = tx.state().service_tasks(service).cloned().collect();
                for task in tasks {
                    let mut task = task.as_ref().clone();
                    task.status.get_or_insert_default().set_state(state);
                    tx.update(task)?;
                }
                Ok(())
            })
            .await;
        reported.unwrap();
    }
}

#[tokio::test]
async fn twenty_replicas_are_scheduled_and_kept_after_a_restart() {
    schedule_twenty_replicas_and_restart().await;
}

#[tokio::test]
#[ignore = "a benchmark: make bench"]
async fn twenty_replicas_run_within_a_second() {
    let took = schedule_twenty_replicas_and_restart().await;
    assert!(took < Duration::from_secs(1), "{took:?}");
}

/// Returns the time from the service's creation until all of its tasks run.
async fn schedule_twenty_replicas_and_restart() -> Duration {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(dir.path()).await;
    let background = Background::default();
    background.spawn(super::run(
        store.clone(),
        Vec::new(),
        super::Link::default(),
        background.clone(),
    ));
    let nodes: Result<(), Error> = store
        .update(|tx| {
            ["a", "b", "c"]
                .iter()
                .try_for_each(|id| tx.create(node(id)))
        })
        .await;
    nodes.unwrap();
    let control = Control::new(store.clone());
    let network = pb::NetworkSpec {
        annotations: named("net"),
        ..Default::default()
    };
    let network = control.create_network(network).await.unwrap();
    let spec = pb::ServiceSpec {
        annotations: named("web"),
        task: Some(pb::TaskSpec {
            networks: vec![pb::NetworkAttachmentConfig {
                target: network.id.clone(),
                ..Default::default()
            }],
            runtime: Some(pb::task_spec::Runtime::Container(pb::ContainerSpec {
                image: "busybox".into(),
                ..Default::default()
            })),
            ..Default::default()
        }),
        mode: Some(Mode::Replicated(pb::ReplicatedService { replicas: 20 })),
        ..Default::default()
    };
    let mut commits = store.watch();
    let started = Instant::now();
    let service = control.create_service(spec).await.unwrap();
    let assigned = |state: &raft_store::State| {
        let tasks = state.service_tasks(&service.id);
        tasks
            .filter(|task| task.observed() == pb::TaskState::Assigned)
            .count()
    };
    let all = tokio::time::timeout(Duration::from_secs(10), async {
        while assigned(&commits.recv().await.unwrap().state) < 20 {}
    });
    all.await.unwrap();
    println!("20 replicas assigned after {:?}", started.elapsed());
    run_agents(&store, &service.id).await;
    let took = started.elapsed();
    println!("and running after {took:?}");

    background.stop().await;
    let before = store.view();
    store.close().await;
    let store = open_store(dir.path()).await;
    let background = Background::default();
    background.spawn(super::run(
        store.clone(),
        Vec::new(),
        super::Link::default(),
        background.clone(),
    ));
    let quiet: Result<(), Error> = store.update(|_| Ok(())).await;
    quiet.unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(
        before.diff(&store.view()).is_empty(),
        "a restart changed something"
    );
    background.stop().await;
    store.close().await;
    took
}
