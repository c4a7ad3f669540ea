use std::convert::Infallible;
use std::io::Read;

use super::*;

#[tokio::test]
async fn file_of_the_first_version_is_read_in_full() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("worker/tasks.db");
    std::fs::create_dir(dir.path().join("worker")).unwrap();
    let packed = include_bytes!("format-1/tasks.db.gz").as_slice();
    let mut file = Vec::new();
    let mut unpacker = flate2::read::GzDecoder::new(packed);
    unpacker.read_to_end(&mut file).unwrap();
    std::fs::write(&path, file).unwrap();

    let database = disk::Database::open(&path, Options::default()).unwrap();
    let stored = |table| -> BTreeMap<String, Vec<u8>> {
        let entries = database.entries(table).unwrap();
        let bytes = entries.decode(|bytes| Ok::<_, Infallible>(bytes.to_owned()));
        bytes.unwrap().into_iter().collect()
    };
    let (tasks, states) = (stored(TASKS), stored(STATES));
    assert_eq!((tasks.len(), states.len()), (4, 3));
    drop(database);

    let (_, found, _) = Database::open(dir.path()).unwrap();
    assert_eq!(found.len(), tasks.len());
    for mut task in found {
        // Docker writes the entries of maps in random order, so only lengths can be compared.
        if let Some(state) = states.get(&task.id) {
            let status = task.status.take().unwrap();
            assert_eq!(status.encoded_len(), state.len(), "{status:#?}");
            task.status = pb::Task::decode(tasks[&task.id].as_slice()).unwrap().status;
        }
        assert_eq!(task.encoded_len(), tasks[&task.id].len(), "{task:#?}");
    }
}

#[tokio::test]
async fn tasks_come_back_with_their_states() {
    let dir = tempfile::tempdir().unwrap();
    let task = |id: &str| pb::Task {
        id: id.into(),
        ..Default::default()
    };
    let running = pb::TaskStatus {
        state: pb::TaskState::Running.into(),
        ..Default::default()
    };
    let (database, found, writer) = Database::open(dir.path()).unwrap();
    assert!(found.is_empty());
    for id in ["a", "b"] {
        database.write(Write::Task(task(id).into())).await;
        database
            .write(Write::State(id.into(), running.clone()))
            .await;
    }
    database.write(Write::Remove("a".into())).await;
    database.write(Write::Close).await;
    writer.await.unwrap();
    let (_, found, _) = Database::open(dir.path()).unwrap();
    let expected = pb::Task {
        status: Some(running),
        ..task("b")
    };
    assert_eq!(found, [expected]);
}

#[tokio::test]
async fn unreadable_file_is_refused_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    let (database, _, writer) = Database::open(dir.path()).unwrap();
    database.write(Write::Close).await;
    writer.await.unwrap();
    let path = dir.path().join("worker/tasks.db");
    let intact = std::fs::read(&path).unwrap();
    let check_refused = |reason: &str| {
        // Twice: a file that was deleted or emptied would not be refused again.
        for _ in 0..2 {
            let error = Database::open(dir.path()).err().unwrap().to_string();
            let named = error.contains("tasks.db") && error.contains(reason);
            assert!(named, "{error}");
        }
    };

    // The number of redb's own layout is the first byte of both commit slots.
    let mut old = intact.clone();
    (old[64], old[64 + 128]) = (2, 2);
    std::fs::write(&path, old).unwrap();
    check_refused("format 2");

    for table in [TASKS, STATES] {
        std::fs::write(&path, &intact).unwrap();
        let file = disk::Database::open(&path, Options::default()).unwrap();
        file.set_json(table, "the-task", Some("no task")).unwrap();
        drop(file);
        check_refused("the-task");
    }
}
