//! Tests of the store on disk: transactions, watching, restarts and crashes.
#![allow(clippy::unwrap_used)]

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use raft_store::{Change, Error, Key, Kind, Object, Start, Store};
use swarm_wire::pb;

/// Opens the store of a swarm's only manager, or creates it.
async fn open(dir: &Path) -> Result<Store, Error> {
    let start = match dir.join("store.redb").exists() {
        true => Start::Again,
        false => Start::First {
            node_id: "n1".into(),
            addr: "192.0.2.1:2377".into(),
        },
    };
    let opened = Store::open(dir.into(), Key::new([7; 32]), start).await;
    Ok(opened?.0)
}

fn task(id: &str, service: &str) -> pb::Task {
    pb::Task {
        id: id.into(),
        service_id: service.into(),
        ..Default::default()
    }
}

async fn create(store: &Store, id: &str) -> Result<(), Error> {
    store.update(|tx| tx.create(task(id, "s"))).await
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    std::fs::copy(from.join("store.redb"), to.join("store.redb")).unwrap();
}

#[tokio::test]
async fn objects_are_created_updated_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir.path().join("raft")).await.unwrap();
    create(&store, "a").await.unwrap();
    assert_eq!(create(&store, "a").await, Err(Error::Exists));
    let first = store.view().tasks["a"].as_ref().clone();
    let version = first.meta.as_ref().unwrap().version.unwrap().index;
    assert!(first.meta.as_ref().unwrap().created_at.is_some());

    let mut changed = first.clone();
    changed.slot = 3;
    store.update(|tx| tx.update(changed.clone())).await.unwrap();
    let late: Result<(), Error> = store.update(|tx| tx.update(first.clone())).await;
    assert_eq!(late, Err(Error::OutOfSequence));
    assert_eq!(store.view().tasks["a"].slot, 3);
    let meta = store.view().tasks["a"].meta.unwrap();
    assert!(meta.version.unwrap().index > version);
    assert_eq!(store.view().service_tasks("s").count(), 1);

    let remove = |tx: &mut raft_store::Tx| tx.remove(Kind::Task, "a");
    store.update(remove).await.unwrap();
    assert_eq!(store.update(remove).await, Err(Error::NotFound));
    assert_eq!(store.view().service_tasks("s").count(), 0);
    store.close().await;
}

#[tokio::test]
async fn failed_transaction_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await.unwrap();
    let before = store.view().version;
    let failed: Result<(), Error> = store
        .update(|tx| {
            tx.create(task("a", "s"))?;
            tx.create(task("a", "s"))
        })
        .await;
    assert_eq!(failed, Err(Error::Exists));
    let nothing: Result<(), Error> = store.update(|_| Ok(())).await;
    nothing.unwrap();
    assert_eq!(store.view().version, before);
    assert!(store.view().tasks.is_empty());
    store.close().await;
}

#[tokio::test]
async fn files_are_private_and_locked_until_closed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft");
    let store = open(&path).await.unwrap();
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&path), 0o700);
    assert_eq!(mode(&path.join("store.redb")), 0o600);
    let error = open(&path).await.err().unwrap().to_string();
    assert!(error.contains("in use"), "{error}");

    let clone = store.clone();
    store.close().await;
    assert!(create(&clone, "late").await.is_err());
    open(&path).await.unwrap().close().await;
}

#[tokio::test]
async fn key_is_replaced_while_the_store_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (Key::new([7; 32]), Key::new([8; 32]));
    let store = open(dir.path()).await.unwrap();
    create(&store, "before").await.unwrap();
    store.replace_key(&new).unwrap();
    create(&store, "after").await.unwrap();
    store.close().await;

    assert!(!Store::is_key_of(dir.path(), &old).unwrap());
    assert!(Store::is_key_of(dir.path(), &new).unwrap());
    let refused = open(dir.path()).await.err().unwrap().to_string();
    assert!(refused.contains("another key"), "{refused}");
    let opened = Store::open(dir.path().into(), new, Start::Again).await;
    let store = opened.unwrap().0;
    assert_eq!(store.view().tasks.len(), 2);
    store.close().await;
}

#[tokio::test]
async fn concurrent_transactions_are_serializable() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await.unwrap();
    create(&store, "counter").await.unwrap();
    let mut workers = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let store = store.clone();
        workers.spawn(async move {
            for _ in 0..5 {
                let done: Result<(), Error> = store
                    .update(|tx| {
                        let mut counter = tx.state().tasks["counter"].as_ref().clone();
                        counter.slot += 1;
                        tx.update(counter)
                    })
                    .await;
                done.unwrap();
            }
        });
    }
    workers.join_all().await;
    assert_eq!(store.view().tasks["counter"].slot, 100);
    store.close().await;
}

/// Dropping an update releases the lock while its commit is still in progress. The next update must not undo that commit.
#[tokio::test]
async fn dropped_update_is_committed_completely_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await.unwrap();
    create(&store, "counter").await.unwrap();
    let mut least = 0;
    for round in 0..60u64 {
        let add = || {
            store.update(|tx| {
                let mut counter = tx.state().tasks["counter"].as_ref().clone();
                counter.slot += 1;
                tx.update(counter)
            })
        };
        let dropped = tokio::time::timeout(Duration::from_micros(round * 20), add()).await;
        least += u64::from(dropped.is_ok());
        let done: Result<(), Error> = add().await;
        done.unwrap();
        least += 1;
    }
    let slot = store.view().tasks["counter"].slot;
    assert!((least..=120).contains(&slot), "{least} <= {slot} <= 120");
    store.close().await;
}

#[tokio::test]
async fn watch_delivers_each_commit_once_and_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await.unwrap();
    let mut watch = store.watch();
    let mut writers = tokio::task::JoinSet::new();
    for n in 0..50 {
        let store = store.clone();
        writers.spawn(async move { create(&store, &format!("t{n}")).await.unwrap() });
    }
    writers.join_all().await;
    let (mut version, mut seen) = (0, std::collections::BTreeSet::new());
    for _ in 0..50 {
        let commit = watch.try_recv().unwrap();
        assert!(commit.state.version > version);
        version = commit.state.version;
        let [Change::Created(Object::Task(task))] = commit.changes.as_slice() else {
            panic!("{:?}", commit.changes);
        };
        assert!(commit.state.tasks.contains_key(&task.id));
        assert!(seen.insert(task.id.clone()));
    }
    assert!(watch.try_recv().is_err());
    store.close().await;
}

#[tokio::test]
async fn state_is_the_same_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await.unwrap();
    for n in 0..10 {
        create(&store, &format!("t{n}")).await.unwrap();
    }
    let before = store.view();
    store.close().await;
    for _ in 0..3 {
        let store = open(dir.path()).await.unwrap();
        assert_eq!(store.view().version, before.version);
        assert!(before.diff(&store.view()).is_empty());
        assert_eq!(store.view().service_tasks("s").count(), 10);
        store.close().await;
    }
}

/// Snapshots replace old log entries.
#[tokio::test]
async fn long_log_is_compacted_and_restored_from_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await.unwrap();
    create(&store, "keep").await.unwrap();
    create(&store, "counter").await.unwrap();
    let raft = pb::RaftConfig {
        snapshot_interval: 50,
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
    let created: Result<(), Error> = store.update(|tx| tx.create(cluster)).await;
    created.unwrap();
    for _ in 0..200 {
        let done: Result<(), Error> = store
            .update(|tx| {
                let mut counter = tx.state().tasks["counter"].as_ref().clone();
                counter.slot += 1;
                tx.update(counter)
            })
            .await;
        done.unwrap();
    }
    let before = store.view();
    store.close().await;
    let store = open(dir.path()).await.unwrap();
    assert!(before.diff(&store.view()).is_empty());
    assert_eq!(before.version, store.view().version);
    create(&store, "after").await.unwrap();
    store.close().await;
}

/// A copy of the file, taken at any time as after a crash, contains every update that has returned.
#[tokio::test]
async fn committed_updates_survive_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let store = open(&live).await.unwrap();
    for n in 0..8 {
        create(&store, &format!("t{n}")).await.unwrap();
        let image = dir.path().join(format!("image{n}"));
        copy(&live, &image);
        let found = open(&image).await.unwrap();
        assert_eq!(found.view().tasks.len(), n + 1);
        create(&found, "more").await.unwrap();
        found.close().await;
    }
    store.close().await;
}

#[test]
fn store_can_be_opened_again_after_it_was_dropped_without_closing() {
    let dir = tempfile::tempdir().unwrap();
    for n in 0..3 {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let store = open(dir.path()).await.unwrap();
            assert_eq!(store.view().tasks.len(), n);
            create(&store, &format!("t{n}")).await.unwrap();
        });
        drop(runtime);
    }
}

#[tokio::test]
async fn error_for_a_damaged_file_contains_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("store.redb"), vec![7u8; 8192]).unwrap();
    let error = open(&path).await.err().unwrap().to_string();
    assert!(error.contains("store.redb"), "{error}");

    // A truncated file.
    let good = dir.path().join("good");
    let store = open(&good).await.unwrap();
    create(&store, "a").await.unwrap();
    store.close().await;
    let bytes = std::fs::read(good.join("store.redb")).unwrap();
    std::fs::write(good.join("store.redb"), &bytes[..bytes.len() / 3]).unwrap();
    let error = open(&good).await.err().unwrap().to_string();
    assert!(error.contains("store.redb"), "{error}");
}

#[tokio::test]
async fn unreadable_entries_and_newer_formats_are_refused_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await.unwrap();
    create(&store, "a").await.unwrap();
    store.close().await;
    let path = dir.path().join("store.redb");
    let intact = std::fs::read(&path).unwrap();
    let check_refused = async |reason: &str| {
        // Twice: a file that was deleted or emptied would not be refused again.
        for _ in 0..2 {
            let opened = open(dir.path()).await;
            let error = opened.err().unwrap().to_string();
            assert!(error.contains(reason), "{error}");
        }
    };

    let file = disk::Database::open(&path, disk::Options::default()).unwrap();
    file.write(|transaction| {
        let log = redb::TableDefinition::<u64, &[u8]>::new("log");
        let mut log = transaction.open_table(log)?;
        log.insert(1, b"damaged".as_slice())?;
        Ok(())
    })
    .unwrap();
    drop(file);
    check_refused("entry 1 of the log").await;

    std::fs::write(&path, &intact).unwrap();
    let newer = disk::Options {
        format: disk::Format {
            current: 1000,
            ..disk::Format::FIRST
        },
        ..disk::Options::default()
    };
    let file = disk::Database::open(&path, newer).unwrap();
    file.write(|_| Ok(())).unwrap();
    drop(file);
    check_refused("format 1000").await;

    std::fs::write(&path, &intact).unwrap();
    let store = open(dir.path()).await.unwrap();
    assert!(store.view().tasks.contains_key("a"));
    store.close().await;
}

#[lab::test(full)]
#[tokio::test]
async fn single_update_is_fast() {
    let dir = tempfile::tempdir().unwrap();
    let started = std::time::Instant::now();
    let store = open(dir.path()).await.unwrap();
    println!("open: {:?}", started.elapsed());
    let mut times = Vec::new();
    for n in 0..50 {
        let started = std::time::Instant::now();
        create(&store, &format!("t{n}")).await.unwrap();
        times.push(started.elapsed());
    }
    times.sort();
    println!("update: median {:?}, worst {:?}", times[25], times[49]);
    // The limit leaves room for busy machines. It shows that no update waits for a timer.
    assert!(times[25] < Duration::from_millis(50), "{:?}", times[25]);
    store.close().await;
}
