//! Several managers in one process: joining, replication, hand-over, the death of a leader, and removal.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_store::{Error, Key, MemberChange, Message, Start, Status, Store};
use swarm_wire::pb;
use tempfile::TempDir;
use tokio::sync::mpsc;

/// Delivers the managers' messages to each other, except while the second lock is held.
#[derive(Clone, Default)]
struct Network(
    Arc<Mutex<BTreeMap<u64, Store>>>,
    Arc<tokio::sync::Mutex<()>>,
);

impl Network {
    fn connect(&self, store: &Store, mut messages: mpsc::Receiver<Message>) {
        let me = store.status().borrow().raft_id;
        self.0.lock().unwrap().insert(me, store.clone());
        let network = self.clone();
        tokio::spawn(async move {
            while let Some(message) = messages.recv().await {
                drop(network.1.lock().await);
                let stores = network.0.lock().unwrap();
                let Some(sender) = stores.get(&me) else {
                    return;
                };
                let receiver = stores.get(&message.to);
                let delivered = receiver.is_some_and(|to| to.receive(&message.parts).is_ok());
                sender.report(message.to, message.is_snapshot, delivered);
            }
        });
    }

    /// The manager with this id is gone: nothing reaches it, and nothing comes from it.
    async fn kill(&self, id: u64) {
        let store = self.0.lock().unwrap().remove(&id).unwrap();
        store.close().await;
    }
}

pub fn member(raft_id: u64) -> pb::RaftMember {
    pb::RaftMember {
        raft_id,
        node_id: format!("n{raft_id}"),
        addr: format!("192.0.2.{raft_id}:2377"),
        status: None,
    }
}

async fn join(network: &Network, leader: &Store, dir: &TempDir, raft_id: u64) -> Store {
    let added = leader.change_members(MemberChange::Add(member(raft_id)));
    added.await.unwrap();
    let joined = pb::JoinResponse {
        raft_id,
        members: leader.status().borrow().members.values().cloned().collect(),
        ..Default::default()
    };
    let dir = dir.path().join(raft_id.to_string());
    let (store, messages) = Store::open(dir, Key::new([7; 32]), Start::Joined(joined))
        .await
        .unwrap();
    network.connect(&store, messages);
    store
}

async fn until(store: &Store, reached: impl FnMut(&Status) -> bool) {
    let mut status = store.status();
    let changed = tokio::time::timeout(Duration::from_secs(40), status.wait_for(reached)).await;
    changed.unwrap().unwrap();
}

async fn create(store: &Store, id: &str) -> Result<(), Error> {
    let task = pb::Task {
        id: id.into(),
        ..Default::default()
    };
    store.update(|tx| tx.create(task)).await
}

async fn tasks(store: &Store) -> usize {
    store.read().await.unwrap().tasks.len()
}

#[tokio::test]
async fn managers_join_take_over_and_are_removed() {
    let network = Network::default();
    let dir = tempfile::tempdir().unwrap();
    let start = Start::First {
        node_id: "n0".into(),
        addr: "192.0.2.99:2377".into(),
    };
    let (first, messages) = Store::open(dir.path().join("first"), Key::new([1; 32]), start)
        .await
        .unwrap();
    network.connect(&first, messages);
    create(&first, "a").await.unwrap();
    let second = join(&network, &first, &dir, 2).await;
    let third = join(&network, &first, &dir, 3).await;
    create(&first, "b").await.unwrap();
    // Every manager returns what was confirmed before the call.
    for store in [&first, &second, &third] {
        assert_eq!(tasks(store).await, 2);
    }
    assert_eq!(create(&second, "c").await, Err(Error::NotLeader));

    // A read outlasts a stall in which the leader stays the same.
    let stalled = network.1.lock().await;
    let stall = async {
        tokio::time::sleep(Duration::from_millis(5500)).await;
        drop(stalled);
    };
    assert_eq!(tokio::join!(tasks(&second), stall).0, 2);

    first.transfer(2);
    until(&second, |status| status.leads).await;
    create(&second, "c").await.unwrap();
    assert_eq!(tasks(&third).await, 3);

    network.kill(2).await;
    third.take_over(2);
    until(&third, |status| status.leads).await;
    create(&third, "d").await.unwrap();
    assert_eq!(tasks(&first).await, 4);

    third.change_members(MemberChange::Remove(2)).await.unwrap();
    until(&first, |status| status.removed.contains(&2)).await;
    let members: Vec<_> = first.status().borrow().members.keys().copied().collect();
    assert_eq!(members.len(), 2);
    assert!(!members.contains(&2));
}

/// A manager that was away while the log was compacted gets a snapshot.
#[tokio::test]
async fn late_manager_gets_a_snapshot_in_parts() {
    let network = Network::default();
    let dir = tempfile::tempdir().unwrap();
    let start = Start::First {
        node_id: "n0".into(),
        addr: "192.0.2.99:2377".into(),
    };
    let (first, messages) = Store::open(dir.path().join("first"), Key::new([1; 32]), start)
        .await
        .unwrap();
    network.connect(&first, messages);
    let raft = pb::RaftConfig {
        snapshot_interval: 5,
        ..Default::default()
    };
    let cluster = pb::Cluster {
        id: "c".into(),
        spec: Some(pb::ClusterSpec {
            raft: Some(raft),
            ..Default::default()
        }),
        ..Default::default()
    };
    let created: Result<(), Error> = first.update(|tx| tx.create(cluster)).await;
    created.unwrap();
    for n in 0..10 {
        let config = pb::Config {
            id: format!("c{n}"),
            spec: Some(pb::ConfigSpec {
                annotations: Some(pb::Annotations {
                    name: format!("c{n}"),
                    ..Default::default()
                }),
                data: vec![n; 900_000],
                ..Default::default()
            }),
            ..Default::default()
        };
        let created: Result<(), Error> = first.update(|tx| tx.create(config)).await;
        created.unwrap();
    }
    let second = join(&network, &first, &dir, 2).await;
    // On a busy machine the snapshot takes longer than a read waits.
    let state = loop {
        match second.read().await {
            Err(Error::NoLeader | Error::LeaderTimeout) => {}
            state => break state.unwrap(),
        }
    };
    assert!(first.view().diff(&state).is_empty());
    assert_eq!(state.configs.len(), 10);
}
