//! Applies random operations to the store and to a map, and compares the two, also after restarts.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use raft_store::{Change, Error, Key, Kind, Start, State, Store};
use swarm_wire::pb;

#[derive(Clone, Debug)]
enum Op {
    /// A transaction with these changes. The flag makes it fail at its end.
    Transaction(Vec<(Action, u8, u8)>, bool),
    Restart,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Create,
    Update,
    Stale,
    Remove,
}

fn op() -> impl Strategy<Value = Op> {
    let action = prop_oneof![
        Just(Action::Create),
        Just(Action::Update),
        Just(Action::Stale),
        Just(Action::Remove)
    ];
    let change = (action, 0..6u8, 0..3u8);
    prop_oneof![
        6 => (proptest::collection::vec(change, 0..5), proptest::bool::weighted(0.1))
            .prop_map(|(changes, fails)| Op::Transaction(changes, fails)),
        1 => Just(Op::Restart),
    ]
}

fn sorted(mut changes: Vec<Change>) -> Vec<Change> {
    changes.sort_by_key(|change| change.object().id().to_owned());
    changes
}

/// Service and slot by task id.
type Model = BTreeMap<String, (String, u64)>;

fn change(tx: &mut raft_store::Tx, action: Action, id: u8, service: u8) -> Result<(), Error> {
    let id = format!("t{id}");
    let stored = tx.state().tasks.get(&id).map(|task| task.as_ref().clone());
    let mut task = stored.unwrap_or_default();
    task.id.clone_from(&id);
    task.service_id = format!("s{service}");
    task.slot += 1;
    match action {
        Action::Create => tx.create(pb::Task { slot: 1, ..task }),
        Action::Update => tx.update(task),
        Action::Stale => {
            task.meta = Some(pb::Meta {
                version: Some(pb::Version { index: u64::MAX }),
                ..Default::default()
            });
            tx.update(task)
        }
        Action::Remove => tx.remove(Kind::Task, &id),
    }
}

fn change_model(model: &mut Model, action: Action, id: u8, service: u8) -> Result<(), Error> {
    let (id, service) = (format!("t{id}"), format!("s{service}"));
    let stored = model.get(&id).map(|(_, slot)| *slot);
    match (action, stored) {
        (Action::Create, Some(_)) => return Err(Error::Exists),
        (Action::Create, None) => model.insert(id, (service, 1)),
        (_, None) => return Err(Error::NotFound),
        (Action::Update, Some(slot)) => model.insert(id, (service, slot + 1)),
        (Action::Stale, Some(_)) => return Err(Error::OutOfSequence),
        (Action::Remove, Some(_)) => model.remove(&id),
    };
    Ok(())
}

fn model_of(state: &State) -> Model {
    let entry =
        |task: &std::sync::Arc<pb::Task>| (task.id.clone(), (task.service_id.clone(), task.slot));
    state.tasks.values().map(entry).collect()
}

async fn compare(ops: &[Op]) {
    let dir = tempfile::tempdir().unwrap();
    let first = Start::First {
        node_id: "n1".into(),
        addr: "192.0.2.1:2377".into(),
    };
    let open = async |start| {
        let opened = Store::open(dir.path().into(), Key::new([7; 32]), start).await;
        opened.unwrap().0
    };
    let mut store = open(first).await;
    let mut model = Model::new();
    for op in ops {
        match op {
            Op::Transaction(changes, fails) => {
                let mut next = model.clone();
                let mut expected = changes.iter().try_for_each(|(action, id, service)| {
                    change_model(&mut next, *action, *id, *service)
                });
                if *fails {
                    expected = expected.and(Err(Error::Storage("given up".into())));
                }
                let before = store.view();
                let mut watch = store.watch();
                let done = store
                    .update(|tx| {
                        for (action, id, service) in changes {
                            change(tx, *action, *id, *service)?;
                        }
                        match fails {
                            true => Err(Error::Storage("given up".into())),
                            false => Ok(()),
                        }
                    })
                    .await;
                assert_eq!(done, expected);
                let after = store.view();
                if expected.is_ok() {
                    model = next;
                }
                // Nothing is committed if an object is created and removed in the same transaction.
                match watch.try_recv() {
                    Ok(commit) => {
                        assert_eq!(commit.state.version, after.version);
                        assert_eq!(sorted(commit.changes.clone()), sorted(before.diff(&after)));
                    }
                    Err(_) => assert_eq!(before.version, after.version),
                }
                assert!(watch.try_recv().is_err());
            }
            Op::Restart => {
                let before = store.view();
                store.close().await;
                store = open(Start::Again).await;
                assert_eq!(before.version, store.view().version);
                assert!(before.diff(&store.view()).is_empty());
            }
        }
        let state = store.view();
        assert_eq!(model_of(&state), model);
        // Check the index of tasks by service.
        for service in ["s0", "s1", "s2"] {
            let indexed: Vec<_> = state.service_tasks(service).map(|task| &task.id).collect();
            let searched: Vec<_> = model
                .iter()
                .filter(|(_, (s, _))| s == service)
                .map(|(id, _)| id)
                .collect();
            assert_eq!(indexed, searched);
        }
    }
    store.close().await;
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn store_behaves_like_a_persistent_map(ops in proptest::collection::vec(op(), 1..30)) {
        tokio::runtime::Runtime::new().unwrap().block_on(compare(&ops));
    }

    /// Applying a diff to the old state gives the new one.
    #[test]
    fn diff_contains_all_changes(
        first in proptest::collection::vec((0..40u8, 0..3u8), 0..60),
        second in proptest::collection::vec((0..40u8, 0..3u8, any::<bool>()), 0..20),
    ) {
        let now = std::time::SystemTime::UNIX_EPOCH;
        let mut tx = raft_store::Tx::new(State::default(), now);
        for (id, service) in first {
            let _ = change(&mut tx, Action::Create, id, service);
        }
        let old = State::default().commit(tx).unwrap();
        let mut tx = raft_store::Tx::new(old.clone(), now);
        for (id, service, remove) in second {
            let action = if remove { Action::Remove } else { Action::Update };
            let _ = change(&mut tx, action, id, service);
        }
        let new = old.commit(tx).unwrap();
        let mut replayed = model_of(&old);
        for change in old.diff(&new) {
            match change {
                raft_store::Change::Removed(object) => { replayed.remove(object.id()); }
                raft_store::Change::Created(raft_store::Object::Task(task))
                | raft_store::Change::Updated { new: raft_store::Object::Task(task), .. } => {
                    replayed.insert(task.id.clone(), (task.service_id.clone(), task.slot));
                }
                other => panic!("{other:?}"),
            }
        }
        prop_assert_eq!(replayed, model_of(&new));
    }
}

/// Enough objects for a tree of several levels, of which the two states share all but one path.
#[test]
fn diff_finds_one_change_among_many_objects() {
    let now = std::time::SystemTime::UNIX_EPOCH;
    let mut tx = raft_store::Tx::new(State::default(), now);
    for id in (0..=u8::MAX).filter(|id| id % 8 != 0) {
        change(&mut tx, Action::Create, id, 0).unwrap();
    }
    let old = State::default().commit(tx).unwrap();
    for id in 0..=u8::MAX {
        for action in [Action::Create, Action::Update, Action::Remove] {
            let mut tx = raft_store::Tx::new(old.clone(), now);
            if change(&mut tx, action, id, 1).is_ok() {
                let commit = old.apply(old.version + 1, tx.into_actions()).unwrap();
                assert_eq!(old.diff(&commit.state), commit.changes, "{action:?} t{id}");
            }
        }
    }
}
