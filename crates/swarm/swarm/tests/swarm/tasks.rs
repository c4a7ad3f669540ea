//! Tasks: assigned by the manager, run by the executor, their states reported back.

use std::time::Duration;

use crate::common::{Node, Swarm, task};
use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::node_status::State as NodeState;
use swarm_wire::pb::task_status::RuntimeStatus;

async fn swarm_with_node() -> (Swarm, Node) {
    let swarm = Swarm::new().await;
    let node = swarm.join().await;
    swarm.until_node(node.id(), NodeState::Ready).await;
    (swarm, node)
}

fn container(task: &pb::Task) -> pb::ContainerStatus {
    match task.status.clone().unwrap().runtime_status.unwrap() {
        RuntimeStatus::Container(container) => container,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn task_is_started_stopped_and_removed() {
    let (swarm, node) = swarm_with_node().await;
    swarm.create(task("t1", node.id())).await;
    let running = swarm.until_task("t1", TaskState::Running).await;
    assert_eq!(container(&running).container_id, "c-t1");
    let status = running.status.clone().unwrap();
    assert_eq!(
        (status.message.as_str(), status.applied_by.as_str()),
        ("started", swarm.identity.node_id.as_str())
    );
    node.executor.until_call("t1", "wait").await;
    swarm
        .edit_task("t1", |task| task.desired_state = TaskState::Shutdown.into())
        .await;
    swarm.until_task("t1", TaskState::Shutdown).await;
    swarm.remove(Kind::Task, "t1").await;
    node.executor.until_call("t1", "remove").await;
    assert_eq!(
        node.executor.calls("t1"),
        "prepare start wait shutdown remove"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_tasks_report_error_and_exit_code() {
    let (swarm, node) = swarm_with_node().await;
    for id in ["bad1", "t1", "t2"] {
        swarm.create(task(id, node.id())).await;
    }
    let rejected = swarm
        .until_task("bad1", TaskState::Rejected)
        .await
        .status
        .clone()
        .unwrap();
    assert_eq!(
        (rejected.err.as_str(), rejected.message.as_str()),
        ("No such image: bad", "preparing")
    );
    swarm.until_task("t1", TaskState::Running).await;
    node.executor.end("t1", 3);
    let failed = swarm.until_task("t1", TaskState::Failed).await;
    assert_eq!(
        failed.status.clone().unwrap().err,
        "task: non-zero exit (3)"
    );
    assert_eq!(container(&failed).exit_code, 3);
    assert_eq!(node.executor.calls("t1"), "prepare start wait shutdown");
    swarm.until_task("t2", TaskState::Running).await;
    node.executor.end("t2", 0);
    let complete = swarm.until_task("t2", TaskState::Complete).await;
    assert_eq!(complete.status.clone().unwrap().message, "finished");

    // The agent before may have been that of 0.4.0, which left unhealthy tasks running.
    node.agent.stop(false).await;
    let node = Node::start(&swarm, node.dir, node.identity, node.executor).await;
    node.executor.until_call("t1", "shutdown shutdown").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_longer_than_a_message_is_reported_by_its_ends() {
    let (swarm, node) = swarm_with_node().await;
    swarm.create(task("verbose", node.id())).await;
    let rejected = swarm.until_task("verbose", TaskState::Rejected).await;
    let error = &rejected.status.as_ref().unwrap().err;
    assert!(error.len() <= 4096 && error.starts_with("what: x") && error.ends_with("x: why"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_ready_while_it_cannot_report() {
    let (swarm, node) = swarm_with_node().await;
    swarm.create(task("unreportable", node.id())).await;
    let stored = swarm.until_node(node.id(), NodeState::Unknown).await;
    let message = &stored.status.as_ref().unwrap().message;
    assert!(message.contains("report their states"), "{message}");
    swarm.remove(Kind::Task, "unreportable").await;
    swarm.until_node(node.id(), NodeState::Ready).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_with_desired_state_ready_is_prepared_but_not_started() {
    let (swarm, node) = swarm_with_node().await;
    let waiting = pb::Task {
        desired_state: TaskState::Ready.into(),
        ..task("t1", node.id())
    };
    swarm.create(waiting).await;
    swarm.until_task("t1", TaskState::Ready).await;
    assert_eq!(node.executor.calls("t1"), "prepare");
    swarm
        .edit_task("t1", |task| task.desired_state = TaskState::Running.into())
        .await;
    swarm.until_task("t1", TaskState::Running).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_after_an_agent_restart_with_and_without_a_manager() {
    let (swarm, node) = swarm_with_node().await;
    swarm.create(task("t1", node.id())).await;
    swarm.until_task("t1", TaskState::Running).await;
    node.executor.until_call("t1", "wait").await;
    node.agent.stop(false).await;
    assert_eq!(node.executor.calls("t1"), "prepare start wait");

    // The first message of a new session contains all tasks, so the agent notices what was removed while it was stopped.
    swarm.create(task("t2", &node.identity.node_id)).await;
    let node = Node::start(&swarm, node.dir, node.identity, node.executor).await;
    node.executor
        .until_call("t1", "prepare start wait prepare start wait")
        .await;
    swarm.until_task("t2", TaskState::Running).await;
    node.executor.until_call("t2", "wait").await;
    let status = swarm.view().tasks["t1"].status.clone().unwrap();
    assert_eq!(status.state(), TaskState::Running);
    node.agent.stop(false).await;
    swarm.remove(Kind::Task, "t1").await;

    let node = Node::start(&swarm, node.dir, node.identity, node.executor).await;
    node.executor.until_call("t1", "shutdown remove").await;
    node.executor
        .until_call("t2", "prepare start wait prepare start wait")
        .await;
    swarm.manager.stop().await;
    node.agent.stop(false).await;
    let swarm = Swarm::new().await;
    let node = Node::start(&swarm, node.dir, node.identity, node.executor).await;
    node.executor
        .until_call(
            "t2",
            "prepare start wait prepare start wait prepare start wait",
        )
        .await;
    node.agent.stop(true).await;
    assert!(node.executor.calls("t2").ends_with("shutdown remove"));
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_arrive_before_the_task_that_needs_them() {
    let (swarm, node) = swarm_with_node().await;
    swarm
        .create(pb::Secret {
            id: "secret".into(),
            spec: Some(pb::SecretSpec {
                data: b"hush".to_vec(),
                ..Default::default()
            }),
            ..Default::default()
        })
        .await;
    let spec = pb::ContainerSpec {
        secrets: vec![pb::SecretReference {
            secret_id: "secret".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let with_secret = pb::Task {
        spec: Some(pb::TaskSpec {
            runtime: Some(pb::task_spec::Runtime::Container(spec)),
            ..Default::default()
        }),
        ..task("t1", node.id())
    };
    swarm.create(with_secret).await;
    swarm.create(task("t2", node.id())).await;
    swarm.until_task("t1", TaskState::Running).await;
    swarm.until_task("t2", TaskState::Running).await;
    let secrets = node.executor.secrets.lock().unwrap().clone();
    assert_eq!(secrets["t1"].as_deref(), Some(&b"hush"[..]));
    assert_eq!(secrets["t2"], None);
}

#[tokio::test(flavor = "multi_thread")]
async fn network_attachments_belong_to_the_calling_node() {
    let (swarm, node) = swarm_with_node().await;
    let network = |id: &str, name: &str, attachable| pb::Network {
        id: id.into(),
        spec: Some(pb::NetworkSpec {
            annotations: Some(pb::Annotations {
                name: name.into(),
                ..Default::default()
            }),
            attachable,
            ..Default::default()
        }),
        ..Default::default()
    };
    swarm.create(network("n1", "att", true)).await;
    swarm.create(network("n2", "closed", false)).await;
    let attach = |target: &str| pb::NetworkAttachmentConfig {
        target: target.into(),
        ..Default::default()
    };
    node.until_status(|status| status.connected).await;
    let denied = node
        .agent
        .attach_network(attach("closed"), "c1")
        .await
        .unwrap_err();
    assert_eq!(denied.message(), "network closed not manually attachable");
    let missing = node
        .agent
        .attach_network(attach("none"), "c1")
        .await
        .unwrap_err();
    assert_eq!(
        (missing.code(), missing.message()),
        (tonic::Code::NotFound, "network none not found")
    );

    let id = node
        .agent
        .attach_network(attach("att"), "c1")
        .await
        .unwrap();
    let task = swarm.view().tasks[&id].clone();
    assert_eq!(
        (task.node_id.as_str(), task.desired_state()),
        (node.id(), TaskState::Running)
    );
    let other = swarm.join().await;
    other.until_status(|status| status.connected).await;
    let foreign = other.agent.detach_network(&id).await.unwrap_err();
    assert_eq!(foreign.code(), tonic::Code::PermissionDenied);
    node.agent.detach_network(&id).await.unwrap();
    assert!(!swarm.view().tasks.contains_key(&id));
    let gone = node.agent.detach_network(&id).await.unwrap_err();
    assert_eq!(gone.message(), format!("attachment {id} not found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_of_tasks_on_several_nodes_are_combined() {
    let swarm = Swarm::new().await;
    let nodes = [swarm.join().await, swarm.join().await];
    for (index, node) in nodes.iter().enumerate() {
        swarm.until_node(node.id(), NodeState::Ready).await;
        let id = format!("t{index}");
        swarm.create(task(&id, node.id())).await;
        swarm.until_task(&id, TaskState::Running).await;
    }
    let selector = pb::LogSelector {
        task_ids: vec!["t0".into(), "t1".into()],
        ..Default::default()
    };
    let mut lines = swarm
        .manager
        .subscribe_logs(selector, Default::default())
        .await
        .unwrap();
    let mut found = Vec::new();
    let read = async {
        while let Some(message) = lines.message().await.transpose() {
            for line in message.unwrap().messages {
                assert_eq!(
                    line.context.unwrap().task_id,
                    String::from_utf8_lossy(&line.data[..2])
                );
                found.push(String::from_utf8(line.data).unwrap());
            }
        }
    };
    tokio::time::timeout(lab::time_limit(Duration::from_secs(5)), read)
        .await
        .unwrap();
    found.sort();
    assert_eq!(found, ["t0 one", "t0 two", "t1 one", "t1 two"]);
    assert!(
        swarm
            .manager
            .subscribe_logs(Default::default(), Default::default())
            .await
            .is_err()
    );
}

#[lab::test(full)]
#[tokio::test(flavor = "multi_thread")]
async fn assigned_tasks_start_quickly() {
    let (swarm, node) = swarm_with_node().await;
    swarm.create(task("warm", node.id())).await;
    swarm.until_task("warm", TaskState::Running).await;
    let mut times = Vec::new();
    for round in 0..9 {
        let id = format!("t{round}");
        let begun = std::time::Instant::now();
        swarm.create(task(&id, node.id())).await;
        swarm.until_task(&id, TaskState::Running).await;
        times.push(begun.elapsed());
    }
    times.sort();
    // From assigned to running, as seen by the manager. The limit leaves room for busy machines.
    assert!(times[4] < Duration::from_millis(150), "{times:?}");
    println!("assigned to running: {:?}", times[4]);
}

fn service(name: &str, replicas: u64) -> pb::ServiceSpec {
    pb::ServiceSpec {
        annotations: Some(pb::Annotations {
            name: name.into(),
            ..Default::default()
        }),
        task: Some(pb::TaskSpec {
            runtime: Some(pb::task_spec::Runtime::Container(pb::ContainerSpec {
                image: "busybox".into(),
                ..Default::default()
            })),
            ..Default::default()
        }),
        mode: Some(pb::service_spec::Mode::Replicated(pb::ReplicatedService {
            replicas,
        })),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn service_runs_on_both_nodes_until_it_is_removed() {
    let swarm = Swarm::new().await;
    let nodes = [swarm.join().await, swarm.join().await];
    for node in &nodes {
        swarm.until_node(node.id(), NodeState::Ready).await;
    }
    let begun = std::time::Instant::now();
    let control = swarm.manager.control();
    let id = control
        .create_service(service("test", 4))
        .await
        .unwrap()
        .id
        .clone();
    let running = |state: &raft_store::State| {
        let tasks = state.service_tasks(&id);
        tasks
            .filter(|task| task.status.as_ref().unwrap().state() == TaskState::Running)
            .count()
            == 4
    };
    let state = swarm.until("four tasks running", running).await;
    println!("four replicas, created to running: {:?}", begun.elapsed());
    for node in &nodes {
        assert_eq!(
            state
                .node_tasks(node.id())
                .filter(|task| task.service_id == id)
                .count(),
            2
        );
    }
    control.remove_service(&id).await.unwrap();
    swarm
        .until("no tasks", |state| state.service_tasks(&id).count() == 0)
        .await;
    for node in &nodes {
        let calls = node.executor.calls.lock().unwrap().clone();
        let task = calls[0].split(' ').next().unwrap().to_owned();
        node.executor.until_call(&task, "remove").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attachment_gets_an_address_and_is_released() {
    let (swarm, node) = swarm_with_node().await;
    node.until_status(|status| status.connected).await;
    let control = swarm.manager.control();
    let spec = pb::NetworkSpec {
        annotations: Some(pb::Annotations {
            name: "att".into(),
            ..Default::default()
        }),
        driver_config: Some(pb::Driver {
            name: "overlay".into(),
            ..Default::default()
        }),
        attachable: true,
        ..Default::default()
    };
    control.create_network(spec).await.unwrap();
    let wanted = pb::NetworkAttachmentConfig {
        target: "att".into(),
        ..Default::default()
    };
    let begun = std::time::Instant::now();
    let id = node.agent.attach_network(wanted, "c1").await.unwrap();
    node.executor.until_call(&id, "prepare start wait").await;
    println!("attachment asked to there: {:?}", begun.elapsed());
    let task = swarm.until_task(&id, TaskState::Running).await;
    assert!(
        task.networks[0].addresses[0].ends_with("/24"),
        "{:?}",
        task.networks[0].addresses
    );
    node.agent.detach_network(&id).await.unwrap();
    node.executor.until_call(&id, "shutdown remove").await;
}
