//! The store of release a3e5faf. Files that it wrote itself are in `crates/pontoon/tests/stored_data/fixtures`.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use prost::Message as _;
use raft_store::{Error, Key, Start, Store};
use redb::TableDefinition;
use swarm_wire::pb;
use swarm_wire::pb::store_action::Target;

fn secret(id: &str, name: &str) -> pb::Secret {
    let annotations = pb::Annotations {
        name: name.into(),
        ..Default::default()
    };
    pb::Secret {
        id: id.into(),
        spec: Some(pb::SecretSpec {
            annotations: Some(annotations),
            data: b"in the clear".to_vec(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// An entry of term 1 that creates an object, in a transaction that ran on `version`.
fn create(version: u64, target: Target) -> Vec<u8> {
    let request = pb::InternalRaftRequest {
        id: version,
        action: vec![pb::StoreAction {
            action: pb::StoreActionKind::StoreActionCreate.into(),
            target: Some(target),
        }],
    };
    let one = 1u64.to_le_bytes();
    [&one[..], &one, &[1], &request.encode_to_vec()].concat()
}

fn log() -> Vec<Vec<u8>> {
    let manager = pb::Node {
        id: "n1".into(),
        manager_status: Some(pb::ManagerStatus {
            raft_id: 1,
            addr: "192.0.2.1:2377".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    vec![
        vec![0; 17],
        create(0, Target::Node(manager)),
        create(1, Target::Secret(secret("a", "key"))),
        create(1, Target::Secret(secret("outdated", "other"))),
        create(2, Target::Secret(secret("b", "KEY"))),
    ]
}

fn write(dir: &Path, log: &[Vec<u8>]) {
    let file = redb::Database::create(dir.join("store.redb")).unwrap();
    let tx = file.begin_write().unwrap();
    let mut entries = tx
        .open_table(TableDefinition::<u64, &[u8]>::new("log"))
        .unwrap();
    for (index, entry) in (0..).zip(log) {
        entries.insert(index, entry.as_slice()).unwrap();
    }
    let meta = TableDefinition::<&str, &[u8]>::new("meta");
    let mut meta = tx.open_table(meta).unwrap();
    meta.insert("format", b"1".as_slice()).unwrap();
    // Left by release 16a60e5, which then failed to start.
    meta.insert("check", b"sealed".as_slice()).unwrap();
    drop((entries, meta));
    tx.commit().unwrap();
}

async fn open(dir: &Path) -> Result<Store, Error> {
    let opened = Store::open(dir.into(), Key::new([7; 32]), Start::Again).await;
    Ok(opened?.0)
}

fn has_secret_in_the_clear(dir: &Path) -> bool {
    let file = std::fs::read(dir.join("store.redb")).unwrap();
    file.windows(12).any(|bytes| bytes == b"in the clear")
}

#[tokio::test]
async fn objects_are_migrated_also_after_an_interrupted_attempt() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &log());
    std::fs::create_dir(dir.path().join("migrating")).unwrap();
    std::fs::write(dir.path().join("migrating/store.redb"), "half a file").unwrap();
    for _ in 0..2 {
        let store = open(dir.path()).await.unwrap();
        let state = store.view();
        let ids: Vec<_> = state.secrets.values().map(|s| s.id.as_str()).collect();
        assert_eq!(ids, ["a", "b"]);
        assert_eq!(store.status().borrow().members[&1].addr, "192.0.2.1:2377");
        // Names that differ only in case stay usable, but no further one is accepted.
        let upper = pb::Secret::clone(state.secrets.get("b").unwrap());
        store.update(|tx| tx.update(upper.clone())).await.unwrap();
        let third = store.update(|tx| tx.create(secret("c", "Key"))).await;
        assert_eq!(third, Err(Error::NameConflict));
        store.close().await;
    }
    assert!(!has_secret_in_the_clear(dir.path()));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn damaged_store_is_refused_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log();
    log[3].truncate(20);
    write(dir.path(), &log);
    let error = open(dir.path()).await.err().unwrap().to_string();
    assert!(error.contains("entry 3 of the previous store"), "{error}");
    assert!(has_secret_in_the_clear(dir.path()));
}
