//! Two managers that lead by turns.

use std::collections::BTreeSet;
use std::future::pending;

use async_trait::async_trait;
use pb::service_spec::Mode;
use raft_store::State;

use super::*;
use crate::agent::{self, Agent, Dependencies, Executor, TaskController, TaskError};
use crate::ext::TaskExt;

/// Every task runs at once and never ends.
struct FakeExecutor;

#[async_trait]
impl Executor for FakeExecutor {
    async fn describe(&self) -> pb::NodeDescription {
        pb::NodeDescription::default()
    }
    async fn configure(&self, _: &pb::Node) -> bool {
        true
    }
    async fn set_network_bootstrap_keys(&self, _: Vec<pb::EncryptionKey>) -> bool {
        true
    }
    fn controller(&self, _: Arc<pb::Task>, _: Arc<dyn Dependencies>) -> Box<dyn TaskController> {
        Box::new(FakeContainer)
    }
}

struct FakeContainer;

#[async_trait]
impl TaskController for FakeContainer {
    async fn prepare(&mut self) -> Result<(), TaskError> {
        Ok(())
    }
    async fn start(&mut self) -> Result<(), TaskError> {
        Ok(())
    }
    async fn wait(&mut self) -> Result<(), TaskError> {
        pending().await
    }
    async fn shutdown(&mut self) -> Result<(), TaskError> {
        Ok(())
    }
    async fn remove(&mut self) -> Result<(), TaskError> {
        Ok(())
    }
    async fn container_status(&self) -> Option<pb::ContainerStatus> {
        None
    }
    async fn port_status(&self) -> Option<pb::PortStatus> {
        None
    }
}

async fn join(swarm: &Swarm, dir: &TempDir) -> Agent {
    let cluster = swarm.manager.0.cluster.cluster().unwrap();
    let tokens = cluster.root_ca.clone().unwrap().join_tokens.unwrap();
    let identity = Identity::request(dir.path(), &[swarm.addr()], &tokens.worker, 0, None)
        .await
        .unwrap();
    let config = agent::Config {
        exec_root: None,
        dir: dir.path().to_owned(),
        managers: vec![swarm.addr()],
        own_manager: None,
        availability: 0,
    };
    Agent::start(config, identity, Arc::new(FakeExecutor))
        .await
        .unwrap()
}

fn named(name: &str) -> Option<pb::Annotations> {
    Some(pb::Annotations {
        name: name.into(),
        ..Default::default()
    })
}

fn service(network: &str, replicas: u64) -> pb::ServiceSpec {
    pb::ServiceSpec {
        annotations: named("web"),
        task: Some(pb::TaskSpec {
            networks: vec![pb::NetworkAttachmentConfig {
                target: network.into(),
                ..Default::default()
            }],
            runtime: Some(pb::task_spec::Runtime::Container(pb::ContainerSpec {
                image: "busybox".into(),
                ..Default::default()
            })),
            ..Default::default()
        }),
        mode: Some(Mode::Replicated(pb::ReplicatedService { replicas })),
        ..Default::default()
    }
}

/// A second manager of the swarm.
pub(super) async fn second(swarm: &Swarm, dir: &TempDir) -> Manager {
    let cluster = swarm.manager.0.cluster.cluster().unwrap();
    let tokens = cluster.root_ca.clone().unwrap().join_tokens.unwrap();
    let managers = [swarm.addr()];
    let identity = Identity::request(dir.path(), &managers, &tokens.manager, 0, None);
    let config = Config {
        dir: dir.path().to_owned(),
        listen: LOOPBACK,
        advertise: LOOPBACK,
        external: swarm.manager.0.external.clone(),
        excluded: Vec::new(),
        plugins: None,
    };
    Manager::join(config, identity.await.unwrap(), &managers)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn service_converges_while_the_managers_lead_by_turns() {
    const ROUNDS: u64 = 5;

    let swarm = Swarm::new().await;
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let second = second(&swarm, &dirs[0]).await;
    let agent = join(&swarm, &dirs[1]).await;
    let managers = [&swarm.manager, &second];
    let leader_and_other = || match managers[0].store().status().borrow().leads {
        true => (managers[0], managers[1]),
        false => (managers[1], managers[0]),
    };
    let control = swarm.manager.control();
    let network = pb::NetworkSpec {
        annotations: named("net"),
        ..Default::default()
    };
    let network = control.create_network(network).await.unwrap();
    let web = control
        .create_service(service(&network.id, 0))
        .await
        .unwrap();

    for round in 1..=ROUNDS {
        // The service is changed by way of the manager that does not lead, and the next leader is stopped somewhere on the way.
        let (leader, other) = leader_and_other();
        let state = other.read().await.unwrap();
        let version = state.services[&web.id].meta.unwrap().version.unwrap();
        let spec = service(&network.id, round * 6);
        let updated = other.control();
        let updated = updated.update_service(&web.id, version.index, spec, false);
        updated.await.unwrap();
        tokio::time::sleep(Duration::from_millis(round * 4)).await;
        let next = other.store().status().borrow().raft_id;
        leader.store().transfer(next);
        let mut status = other.store().status();
        let leads = status.wait_for(|status| status.leads);
        let leads = tokio::time::timeout(lab::time_limit(Duration::from_secs(10)), leads).await;
        leads.unwrap().unwrap();
    }

    let running = |state: &State| {
        let tasks = state.service_tasks(&web.id);
        tasks
            .filter(|task| task.observed() == pb::TaskState::Running)
            .count() as u64
    };
    let mut watcher = managers[0].0.cluster.watch();
    let converged = async {
        while running(&managers[0].view()) < ROUNDS * 6 {
            watcher.next().await.unwrap();
        }
    };
    tokio::time::timeout(lab::time_limit(Duration::from_secs(30)), converged)
        .await
        .unwrap();
    let state = managers[1].read().await.unwrap();
    let tasks: Vec<_> = state.service_tasks(&web.id).collect();
    let addresses: BTreeSet<_> = tasks
        .iter()
        .map(|task| &task.networks[0].addresses[0])
        .collect();
    assert_eq!(tasks.len() as u64, ROUNDS * 6, "a task was replaced");
    assert_eq!(
        addresses.len(),
        tasks.len(),
        "an address was given out twice"
    );
    agent.stop(true).await;

    // Alone, the other one could not be elected: it has to lead before this one is gone.
    let (leader, other) = leader_and_other();
    leader.stop().await;
    let status = other.store().status().borrow().clone();
    assert_eq!(status.leader, status.raft_id);
    other.stop().await;
}
