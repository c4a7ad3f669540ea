//! The leader's rules, on a store without a manager.

use raft_store::Tx;
use swarm_wire::pb;
use tonic::Status;

use super::*;
use crate::control::Control;
use crate::replica::grpc_store::{ClusterStore, store_status};

const HOME: [u8; 4] = [192, 168, 0, 2];
const ROUTER: [u8; 4] = [192, 0, 2, 1];

struct Swarm {
    store: ClusterStore,
    control: Control,
    _dir: tempfile::TempDir,
}

/// Describes a node that claims number 1. Without a key, it is Docker's.
fn description(key: Option<u8>) -> pb::NodeDescription {
    let mut description = pb::NodeDescription::default();
    let report = key.map(|key| Report::new([key; 32], HOME.into(), HOME.into()));
    description
        .engine
        .get_or_insert_default()
        .labels
        .extend(report.map(|report| report.label()));
    numbers::set(&mut description, Some(1));
    description
}

impl Swarm {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::testing::open_store(dir.path()).await;
        let cluster = pb::Cluster {
            id: "c".into(),
            root_ca: Some(pb::RootCa::default()),
            ..Default::default()
        };
        store.update(|tx| tx.create(cluster)).await.unwrap();
        Self {
            control: Control::new(store.clone()),
            store: ClusterStore {
                store,
                cluster_id: "c".into(),
            },
            _dir: dir,
        }
    }

    async fn session(&self, id: &str, key: Option<u8>, from: [u8; 4]) -> Result<(), Status> {
        let open = |tx: &mut Tx| {
            if !tx.state().nodes.contains_key(id) {
                tx.create(pb::Node {
                    id: id.into(),
                    ..Default::default()
                })
                .unwrap();
            }
            let mut node = pb::Node::clone(&tx.state().nodes[id]);
            let admitted = rules::admit(tx.state(), &node, Some(&description(key)));
            node.description = admitted.map_err(Status::failed_precondition)?;
            node.status.get_or_insert_default().addr = std::net::IpAddr::from(from).to_string();
            tx.update(node).map_err(store_status)
        };
        self.store.update(open).await
    }

    /// Replaces all labels of the cluster.
    async fn switch(&self, phase: Option<Phase>) -> Result<(), Status> {
        let mut spec = pb::ClusterSpec::default();
        spec.annotations.get_or_insert_default().name = "default".into();
        if let Some(phase) = phase {
            Switch::default().in_phase(phase).write(&mut spec);
        }
        let version = self.store.cluster()?.meta.unwrap().version.unwrap().index;
        self.control
            .update_cluster("c", version, spec, Default::default())
            .await
            .map(drop)
    }

    async fn update_node(&self, id: &str, role: pb::NodeRole, relay: &str) -> Result<(), Status> {
        let mut spec = pb::NodeSpec::default();
        spec.set_desired_role(role);
        let labels = &mut spec.annotations.get_or_insert_default().labels;
        labels.insert(RELAY_LABEL.into(), relay.into());
        labels.insert(crate::labels::NUMBER.name.into(), "9".into());
        let version = self.store.view().nodes[id].meta.unwrap().version.unwrap();
        self.control
            .update_node(id, version.index, spec)
            .await
            .map(drop)
    }

    fn directory(&self) -> Directory {
        Directory::of(&self.store.view())
    }

    fn numbers(&self) -> Vec<u16> {
        self.directory()
            .members
            .values()
            .map(|m| m.number)
            .collect()
    }
}

#[track_caller]
fn assert_refused(result: Result<(), Status>, text: &str) {
    let status = result.unwrap_err();
    assert!(status.message().contains(text), "{status}");
}

#[tokio::test]
async fn every_node_needs_a_key_of_its_own() {
    let swarm = Swarm::new().await;
    swarm.session("a", Some(1), HOME).await.unwrap();
    swarm.session("b", None, HOME).await.unwrap();
    assert_refused(swarm.switch(Some(Phase::Standby)).await, "run Docker: b.");
    swarm.session("b", Some(1), HOME).await.unwrap();
    assert_refused(swarm.switch(Some(Phase::Standby)).await, "b and a have");
    swarm.session("b", Some(2), HOME).await.unwrap();
    assert_refused(swarm.switch(Some(Phase::On)).await, "standby");
    swarm.switch(Some(Phase::Standby)).await.unwrap();
    assert_refused(swarm.session("b", None, HOME).await, rules::NEEDS_TUNNEL);
    assert_refused(swarm.session("b", Some(1), HOME).await, "b and a have");
}

#[tokio::test]
async fn switch_and_numbers_outlast_claims_labels_and_removals() {
    let swarm = Swarm::new().await;
    // An earlier release has stored the claims of these two.
    for (id, key) in [("a", 1), ("b", 2)] {
        let node = pb::Node {
            id: id.into(),
            description: Some(description(Some(key))),
            ..Default::default()
        };
        swarm
            .store
            .store
            .update(|tx| tx.create(node))
            .await
            .unwrap();
    }
    swarm.switch(Some(Phase::Standby)).await.unwrap();
    swarm.session("b", Some(2), ROUTER).await.unwrap();
    swarm.session("c", Some(3), HOME).await.unwrap();
    assert_eq!(swarm.numbers(), [1, 2, 3]);
    let mut known = swarm.directory();

    swarm.control.remove_node("c", true).await.unwrap();
    swarm.control.remove_node("a", true).await.unwrap();
    for phase in [Phase::Off, Phase::Standby, Phase::On] {
        swarm.switch(Some(phase)).await.unwrap();
    }
    swarm.switch(None).await.unwrap();
    swarm
        .update_node("b", pb::NodeRole::Worker, "false")
        .await
        .unwrap();
    swarm.session("d", Some(4), HOME).await.unwrap();
    assert_eq!(swarm.numbers(), [2, 4]);
    assert_eq!(swarm.directory().switch.phase, Phase::On);

    let difference = String::from_utf8(swarm.directory().since(Some(&known))).unwrap();
    assert!(!difference.contains("\"b\""), "{difference}");
    known.apply(serde_json::from_str(&difference).unwrap());
    assert_eq!(known, swarm.directory());
}

#[tokio::test]
async fn a_node_behind_nat_is_not_promoted_and_relays_only_by_its_label() {
    use pb::NodeRole::{Manager, Worker};

    let swarm = Swarm::new().await;
    swarm.switch(Some(Phase::Standby)).await.unwrap();
    swarm.session("a", Some(1), HOME).await.unwrap();
    swarm.session("b", Some(2), ROUTER).await.unwrap();
    let relays = || ["a", "b"].map(|id| swarm.directory().members[id].relay);
    assert_eq!(relays(), [true, false]);
    assert_refused(swarm.update_node("a", Worker, "no").await, "true or false");
    assert_refused(
        swarm.update_node("b", Manager, "true").await,
        "b is behind NAT",
    );
    swarm.update_node("a", Manager, "false").await.unwrap();
    swarm.update_node("b", Worker, "true").await.unwrap();
    assert_eq!(relays(), [false, true]);
    assert!(
        swarm.directory().members["b"]
            .endpoints
            .contains(&ROUTER.into())
    );
}

#[test]
fn only_another_boot_at_another_place_is_a_clone_and_only_while_the_node_is_up() {
    use pb::node_status::State::{Down, Ready, Unknown};
    let host = |boot: &str| {
        let ip = [10, 0, 0, 1].into();
        let mut description: Option<pb::NodeDescription> = None;
        crate::labels::TUNNEL.set(
            &mut description,
            &Report {
                boot: Some(boot.into()),
                ..Report::new([1; 32], ip, ip)
            },
        );
        description
    };
    let leader = Report::own_boot().unwrap();
    for (state, boot, from, session, is_clone) in [
        (Ready, "second", 2, "", true),
        (Unknown, "second", 2, "", true),
        (Ready, "first", 2, "", false),
        (Ready, "second", 1, "", false),
        (Down, "second", 2, "", false),
        (Unknown, "second", 2, "before the restore", false),
        (Unknown, &leader, 2, "", false),
    ] {
        let status = pb::NodeStatus {
            state: state.into(),
            addr: "192.0.2.1".into(),
            ..Default::default()
        };
        let node = pb::Node {
            description: host("first"),
            status: Some(status),
            ..Default::default()
        };
        let request = pb::SessionRequest {
            description: host(boot),
            session_id: session.into(),
            ..Default::default()
        };
        let checked = rules::check_clone(&node, &request, [192, 0, 2, from].into());
        assert_eq!(
            checked.is_err(),
            is_clone,
            "{state:?} {boot} {from} {session}"
        );
    }
}
