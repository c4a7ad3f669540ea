//! Managers whose objects are in an external store: their shared key, and what stays in the store.

use kv::{Memory, Store as _};

use super::leadership::second;
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn managers_get_another_key_with_another_unlock_key_and_when_one_is_removed() {
    let memory = Memory::default();
    let swarm = Swarm::with_store(Some(External {
        location: "memory".into(),
        store: Arc::new(memory.clone()),
    }))
    .await;
    let dir = tempfile::tempdir().unwrap();
    let second = second(&swarm, &dir).await;
    let keys = || [&swarm.manager, &second].map(|manager| manager.store().shared_key());
    let first = keys();
    assert!(first[0].is_some() && first[0] == first[1]);

    let cluster = swarm.manager.0.cluster.cluster().unwrap();
    let mut spec = cluster.spec.clone().unwrap();
    spec.encryption_config = Some(pb::EncryptionConfig {
        auto_lock_managers: true,
    });
    let version = cluster.meta.unwrap().version.unwrap().index;
    let control = swarm.manager.control();
    let updated = control.update_cluster(&cluster.id, version, spec, pb::KeyRotation::default());
    updated.await.unwrap();
    let wait = async |condition: &dyn Fn() -> bool| {
        let all = async {
            while !condition() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(lab::time_limit(Duration::from_secs(20)), all)
            .await
            .unwrap();
    };
    wait(&|| keys()[0] == keys()[1] && keys()[0] != first[0]).await;
    // Both keep working, and the new key is on both disks.
    second.read().await.unwrap();
    let identity = Identity::unlock(dir.path(), swarm.identity.unlock_key().as_ref());
    let stored = identity.unwrap().unwrap().shared_keys().unwrap();
    assert!(stored.contains(keys()[0].as_ref().unwrap()));

    let former = keys();
    let state = swarm.manager.read().await.unwrap();
    let node = state
        .nodes
        .values()
        .find(|n| n.id != swarm.identity.node_id);
    let node = Arc::unwrap_or_clone(node.unwrap().clone());
    let version = node.meta.unwrap().version.unwrap().index;
    let mut spec = node.spec.unwrap();
    spec.desired_role = pb::NodeRole::Worker.into();
    control.update_node(&node.id, version, spec).await.unwrap();
    wait(&|| swarm.manager.store().shared_key() != former[0]).await;
    assert_eq!(second.store().shared_key(), former[1]);
    second.stop().await;

    assert!(!memory.list("").await.unwrap().is_empty());
    swarm.manager.leave().await;
    assert_eq!(memory.list("").await.unwrap(), []);
}
