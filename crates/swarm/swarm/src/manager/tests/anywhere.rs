//! The tunnel's directory on its way from the leader to agents.

use super::*;
use crate::agent::{self, Agent, Dependencies, Executor, TaskController, stored_directory};
use crate::anywhere::rules::NEEDS_TUNNEL;
use crate::anywhere::{Directory, Phase, Report, Switch};

const TIMEOUT: Duration = Duration::from_secs(60);

/// An executor that notes the order of the calls.
struct Recorder {
    key: u8,
    calls: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl Executor for Recorder {
    async fn describe(&self) -> pb::NodeDescription {
        let report = Report::new([self.key; 32], LOOPBACK.ip(), LOOPBACK.ip());
        let mut description = pb::NodeDescription::default();
        description.engine.get_or_insert_default().labels = [report.label()].into();
        description
    }

    async fn set_directory(&self, directory: Arc<Directory>) {
        let call = format!("{} {}", directory.switch.phase, directory.members.len());
        self.calls.lock().push(call);
    }

    async fn configure(&self, _: &pb::Node) -> bool {
        self.calls.lock().push("node".into());
        true
    }

    async fn set_network_bootstrap_keys(&self, _: Vec<pb::EncryptionKey>) -> bool {
        self.calls.lock().push("keys".into());
        true
    }

    async fn readiness(&self) -> Vec<u8> {
        vec![self.key]
    }

    fn controller(&self, _: Arc<pb::Task>, _: Arc<dyn Dependencies>) -> Box<dyn TaskController> {
        unreachable!("the swarm has no tasks")
    }
}

async fn switch(swarm: &Swarm, phase: Phase) {
    let write = |tx: &mut raft_store::Tx| {
        let mut cluster = pb::Cluster::clone(&tx.state().clusters[&swarm.identity.cluster_id]);
        Switch::default()
            .in_phase(phase)
            .write(cluster.spec.get_or_insert_default());
        if phase == Phase::Off {
            let labels = &mut cluster
                .spec
                .get_or_insert_default()
                .annotations
                .get_or_insert_default()
                .labels;
            labels.insert(
                "pontoon.anywhere.last-off".into(),
                tx.state().version.to_string(),
            );
        }
        tx.update(cluster)
    };
    swarm.manager.store().update(write).await.unwrap();
}

fn token(swarm: &Swarm) -> String {
    let root = swarm.manager.0.cluster.cluster().unwrap().root_ca.clone();
    root.unwrap().join_tokens.unwrap().worker
}

/// Joins or restarts a worker. Returns the calls until its session is open.
async fn start(swarm: &Swarm, dir: &TempDir, key: u8) -> (Agent, Vec<String>) {
    let managers = vec![swarm.addr()];
    let identity = match Identity::load(dir.path()).unwrap() {
        Some(identity) => identity,
        None => Identity::request(dir.path(), &managers, &token(swarm), 0, None)
            .await
            .unwrap(),
    };
    let config = agent::Config {
        exec_root: None,
        dir: dir.path().to_owned(),
        managers,
        own_manager: None,
        availability: 0,
    };
    let recorder = Arc::new(Recorder {
        key,
        calls: Mutex::default(),
    });
    let agent = Agent::start(config, identity, recorder.clone())
        .await
        .unwrap();
    timeout(TIMEOUT, agent.status().wait_for(|status| status.connected))
        .await
        .unwrap()
        .unwrap();
    let calls = recorder.calls.lock().clone();
    (agent, calls)
}

async fn wait_for_members(agent: &Agent, count: usize) {
    let mut directory = agent.directory();
    let arrived = directory.wait_for(|directory| directory.members.len() == count);
    timeout(TIMEOUT, arrived).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn members_get_the_directory_first_and_keep_it_and_a_removed_node_gets_no_more() {
    let external = External {
        location: "memory".into(),
        store: Arc::new(kv::Memory::default()),
    };
    for external in [None, Some(external)] {
        let swarm = Swarm::with_store(external).await;
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        switch(&swarm, Phase::On).await;
        let (first, calls) = start(&swarm, &dirs[0], 1).await;
        assert_eq!(calls[..3], ["off 0", "on 1", "node"]);
        let (second, _) = start(&swarm, &dirs[1], 2).await;
        wait_for_members(&first, 2).await;

        first.stop(false).await;
        let (first, calls) = start(&swarm, &dirs[0], 1).await;
        assert_eq!(calls[..2], ["on 2", "node"]);

        let mut status = second.status();
        let id = status.borrow().node.clone().unwrap().id;
        swarm
            .manager
            .control()
            .remove_node(&id, true)
            .await
            .unwrap();
        wait_for_members(&first, 1).await;
        assert_eq!(
            stored_directory(dirs[0].path(), None)
                .unwrap()
                .members
                .len(),
            1
        );
        timeout(TIMEOUT, status.wait_for(|status| !status.connected))
            .await
            .unwrap()
            .unwrap();

        switch(&swarm, Phase::Off).await;
        wait_for_members(&first, 0).await;
        assert_eq!(second.directory().borrow().switch.phase, Phase::On);
        let file = dirs[0].path().join("directory.json");
        assert!(!file.exists());
        std::fs::write(file, "{").unwrap();
        stored_directory(dirs[0].path(), None).unwrap_err();
        first.stop(true).await;
        second.stop(true).await;
        swarm.manager.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_tunnel_gets_no_directory_and_is_refused_while_it_runs() {
    let swarm = Swarm::new().await;
    let mut worker = swarm.worker("n1").await;
    let session = worker.session(pb::SessionRequest::default()).await.unwrap();
    let first = session.into_inner().message().await.unwrap().unwrap();
    assert!(first.directory.is_empty());

    switch(&swarm, Phase::Standby).await;
    let refused = worker.session(pb::SessionRequest::default()).await;
    assert_eq!(refused.unwrap_err().message(), NEEDS_TUNNEL);
    let guest = tls::without_certificate(&swarm.identity.root_pem).unwrap();
    let guest = connect(&swarm.addr(), guest, CA).await.unwrap();
    let request = pb::IssueNodeCertificateRequest {
        csr: Request::create().unwrap().csr_pem,
        token: token(&swarm),
        ..Default::default()
    };
    let refused = pb::node_ca_client::NodeCaClient::new(guest)
        .issue_node_certificate(request)
        .await;
    assert_eq!(refused.unwrap_err().message(), NEEDS_TUNNEL);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_manager_learns_the_readiness_of_a_node_without_an_engine_stream() {
    let swarm = Swarm::new().await;
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for (dir, key) in dirs.iter().zip([1, 2]) {
        let (agent, _) = start(&swarm, dir, key).await;
        let id = agent.status().borrow().node.clone().unwrap().id;
        assert!(!swarm.manager.has_engine(&id));
        for _ in 0..2 {
            assert_eq!(swarm.manager.readiness(&id).await.unwrap(), [key]);
        }
        assert!(!agent.status().borrow().managers.is_empty());

        let cluster_id = &swarm.identity.cluster_id;
        let worker = swarm.channel("other", crate::ca::WORKER, cluster_id).await;
        let mut worker = pb::readiness_client::ReadinessClient::new(worker);
        let refusal = worker.ask(pb::AskReadinessRequest { node_id: id }).await;
        assert_eq!(refusal.unwrap_err().code(), tonic::Code::PermissionDenied);
        agent.stop(false).await;
    }

    // A node of 0.6.0 opens its session like this.
    let mut outdated = swarm.worker("outdated").await;
    let _session = outdated
        .session(pb::SessionRequest::default())
        .await
        .unwrap();
    let refusal = swarm.manager.readiness("outdated").await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::FailedPrecondition);
    let refusal = swarm.manager.readiness("absent").await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::Unavailable);
}
