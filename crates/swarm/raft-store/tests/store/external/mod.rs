//! Managers whose objects are in an external store: the one in memory, which fails on request.

mod faults;

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use kv::{Memory, Store as _};
use raft_store::{Error, External, Key, Member, MemberChange, Message, Store, Tx};
use swarm_wire::pb;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use faults::Faulty;

const LIMIT: Duration = Duration::from_secs(120);

struct Manager {
    id: u64,
    host: Memory,
    store: Store,
    _messages: mpsc::Receiver<Message>,
}

fn member(id: u64) -> pb::RaftMember {
    pb::RaftMember {
        raft_id: id,
        node_id: format!("node{id}"),
        addr: format!("host{id}:2377"),
        status: None,
    }
}

async fn open(host: Memory, id: u64, key: u8, first: bool) -> Result<Manager, Error> {
    open_faulty(Faulty::new(host), id, key, first).await
}

async fn open_faulty(faulty: Faulty, id: u64, key: u8, first: bool) -> Result<Manager, Error> {
    let host = faulty.store.clone();
    let external = External {
        location: "memory".into(),
        store: Arc::new(faulty),
    };
    let who = Member {
        cluster_id: "cluster".into(),
        node_id: format!("node{id}"),
        keys: vec![Key::new([key; 32])],
    };
    let (store, messages) = Store::open_external(external, who, first.then(|| member(id))).await?;
    Ok(Manager {
        id,
        host,
        store,
        _messages: messages,
    })
}

/// Opens a manager that the leader takes into the group.
async fn join(leader: &Manager, id: u64) -> Manager {
    let change = MemberChange::Add(member(id));
    leader.store.change_members(change).await.unwrap();
    let host = leader.host.another_host();
    open(host, id, 7, false).await.unwrap()
}

impl Manager {
    async fn create(&self, id: &str) -> Result<(), Error> {
        let spec = pb::SecretSpec {
            annotations: Some(pb::Annotations {
                name: format!("name of {id}"),
                ..Default::default()
            }),
            data: vec![7; 5_000],
            ..Default::default()
        };
        let secret = pb::Secret {
            id: id.into(),
            spec: Some(spec),
            ..Default::default()
        };
        let create = |tx: &mut Tx| tx.create(secret.clone());
        self.store.update(create).await
    }

    /// Creates an object as soon as this manager leads and the store answers.
    async fn create_eventually(&self, id: &str) {
        let created = async {
            while let Err(error) = self.create(id).await {
                // An attempt without an answer may have succeeded.
                if error == Error::Exists {
                    return;
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(LIMIT, created).await.unwrap();
    }

    async fn ids(&self) -> Vec<String> {
        let state = timeout(LIMIT, async {
            loop {
                match self.store.read().await {
                    Ok(state) => return state,
                    Err(_) => sleep(Duration::from_millis(50)).await,
                }
            }
        });
        let state = state.await.unwrap();
        state.secrets.values().map(|s| s.id.clone()).collect()
    }

    async fn set_snapshot_interval(&self, entries: u64) {
        let spec = pb::ClusterSpec {
            raft: Some(pb::RaftConfig {
                snapshot_interval: entries,
                ..Default::default()
            }),
            ..Default::default()
        };
        let cluster = pb::Cluster {
            id: "cluster".into(),
            spec: Some(spec),
            ..Default::default()
        };
        let create = |tx: &mut Tx| tx.create(cluster.clone());
        self.store.update::<_, Error>(create).await.unwrap();
    }

    async fn wait_for_leader(&self, is_wanted: impl Fn(u64) -> bool) -> u64 {
        let mut status = self.store.status();
        let found = status.wait_for(|s| s.leader != 0 && is_wanted(s.leader));
        timeout(LIMIT, found).await.unwrap().unwrap().leader
    }
}

async fn leader<'a>(managers: &[&'a Manager]) -> &'a Manager {
    let leads = managers.iter().map(|manager| {
        Box::pin(async move {
            let mut status = manager.store.status();
            status.wait_for(|s| s.leads).await.unwrap();
            *manager
        })
    });
    let first = futures_util::future::select_all(leads);
    timeout(LIMIT, first).await.unwrap().0
}

/// Counts the members at the moment when a waiting caller is woken, as another thread could.
struct CountMembers(Store, OnceLock<usize>);

impl Wake for CountMembers {
    fn wake(self: Arc<Self>) {
        self.1
            .get_or_init(|| self.0.status().borrow().members.len());
    }
}

#[tokio::test]
async fn status_has_a_new_member_before_the_caller_gets_its_answer() {
    let first = open(Memory::default(), 1, 7, true).await.unwrap();
    let count = Arc::new(CountMembers(first.store.clone(), OnceLock::new()));
    let waker = Waker::from(count.clone());
    let mut change = pin!(first.store.change_members(MemberChange::Add(member(2))));
    let started = change.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(started.is_pending());
    // Answered after the change.
    first.store.read().await.unwrap();
    assert_eq!(count.1.get(), Some(&2));
}

#[tokio::test]
async fn managers_share_objects_and_replace_the_leader() {
    let first = open(Memory::default(), 1, 7, true).await.unwrap();
    first.create("a").await.unwrap();
    let second = join(&first, 2).await;
    let third = join(&first, 3).await;
    assert_eq!(second.ids().await, ["a"]);
    assert_eq!(second.wait_for_leader(|_| true).await, 1);
    assert_eq!(second.create("b").await, Err(Error::NotLeader));
    assert_eq!(third.store.status().borrow().members.len(), 3);

    // Changes arrive without a request.
    let mut changed = third.store.changed();
    first.create("b").await.unwrap();
    timeout(
        LIMIT,
        changed.wait_for(|()| third.store.view().secrets.len() == 2),
    )
    .await
    .unwrap()
    .unwrap();

    // A leader that stops lets another one lead at once.
    first.store.close().await;
    let next = leader(&[&second, &third]).await;
    next.create("c").await.unwrap();
    let other = if next.id == 2 { &third } else { &second };
    assert_eq!(other.ids().await, ["a", "b", "c"]);

    // It can be told to, and one that is known to be dead is replaced before its lease ends.
    next.store.transfer(other.id);
    assert_eq!(next.wait_for_leader(|id| id == other.id).await, other.id);
    next.store.take_over(other.id);
    assert_eq!(next.wait_for_leader(|id| id == next.id).await, next.id);
    next.create("d").await.unwrap();
    assert_eq!(other.create("e").await, Err(Error::NotLeader));
    assert_eq!(other.ids().await, ["a", "b", "c", "d"]);
}

#[tokio::test]
async fn a_late_take_over_leaves_the_successor_its_key() {
    let first = open(Memory::default(), 1, 7, true).await.unwrap();
    let second = join(&first, 2).await;
    second.store.take_over(9);
    // Answered after the take-over.
    second.store.read().await.unwrap();
    assert_eq!(second.store.status().borrow().leader, first.id);
}

#[tokio::test]
async fn nothing_is_lost_while_the_store_is_down() {
    let first = open(Memory::default(), 1, 7, true).await.unwrap();
    let second = join(&first, 2).await;
    first.create("a").await.unwrap();

    // Only the leader is cut off: the other one replaces it, and both agree afterwards.
    first.host.set_down(true);
    assert!(first.create("lost").await.is_err());
    assert!(first.store.status().borrow().problem.is_some());
    second.create_eventually("b").await;
    first.host.set_down(false);
    assert_eq!(first.ids().await, ["a", "b"]);
    assert_eq!(first.wait_for_leader(|id| id == 2).await, 2);
    assert!(first.create("c").await.is_err());

    // The store is down for all.
    first.host.set_down(true);
    second.host.set_down(true);
    assert!(second.store.read().await.is_err());
    first.host.set_down(false);
    second.host.set_down(false);
    let next = leader(&[&first, &second]).await;
    next.create_eventually("d").await;
    assert_eq!(first.ids().await, ["a", "b", "d"]);
    assert_eq!(second.ids().await, ["a", "b", "d"]);
}

#[tokio::test]
async fn snapshots_replace_old_entries() {
    let store = Memory::default();
    let first = open(store.clone(), 1, 7, true).await.unwrap();
    first.set_snapshot_interval(50).await;
    let late = join(&first, 2).await;
    late.host.set_down(true);
    let mut expected = Vec::new();
    let entries = async || store.list("cluster/log").await.unwrap().len();
    let key = "cluster/snapshot";
    for round in 0..4 {
        let before = store.get(key).await.unwrap();
        for number in 0..60 {
            let id = format!("{round}-{number:02}");
            first.create(&id).await.unwrap();
            expected.push(id);
        }
        timeout(LIMIT, async {
            while store.get(key).await.unwrap() == before {
                sleep(Duration::from_millis(50)).await;
            }
        })
        .await
        .unwrap();
    }
    assert!(
        entries().await < 150,
        "{} entries are left",
        entries().await
    );

    // One manager was away too long for the log, another one is new, and a third has a wrong key.
    let mut changed = late.store.changed();
    late.host.set_down(false);
    let is_complete = |(): &()| late.store.view().secrets.len() == expected.len();
    let complete = changed.wait_for(is_complete);
    timeout(LIMIT, complete).await.unwrap().unwrap();
    let new = join(&first, 3).await;
    assert_eq!(new.ids().await, expected);
    let wrong = open(store.another_host(), 3, 8, false).await;
    assert!(wrong.err().unwrap().to_string().contains("damaged"));
    first.create("last").await.unwrap();
    assert_eq!(late.ids().await.len(), expected.len() + 1);
}

/// The former key opens nothing any more, and managers notice nothing.
#[tokio::test]
async fn the_key_is_replaced() {
    let store = Memory::default();
    let first = open(store.clone(), 1, 7, true).await.unwrap();
    first.create("a").await.unwrap();
    let second = join(&first, 2).await;
    let next = Key::new([8; 32]);
    for manager in [&first, &second] {
        manager.store.read().await.unwrap();
        manager.store.accept_shared_key(&next).unwrap();
    }
    first.store.use_shared_key(&next).await.unwrap();
    assert_eq!(second.ids().await, ["a"]);
    assert_eq!(second.store.shared_key(), Some(next.clone()));
    assert_eq!(
        second.store.use_shared_key(&next).await,
        Err(Error::NotLeader)
    );
    first.store.close().await;
    leader(&[&second]).await.create_eventually("b").await;

    let late = open(store.another_host(), 1, 7, false).await;
    assert!(late.err().unwrap().to_string().contains("damaged"));
    let late = open(store.another_host(), 1, 8, false).await.unwrap();
    assert_eq!(late.ids().await, ["a", "b"]);
}

#[tokio::test]
async fn nothing_stays_after_the_last_manager() {
    let store = Memory::default();
    let first = open(store.clone(), 1, 7, true).await.unwrap();
    let second = join(&first, 2).await;
    let external = External {
        location: "memory".into(),
        store: Arc::new(store.clone()),
    };
    for (manager, is_last) in [(first, false), (second, true)] {
        manager.store.close().await;
        external.leave("cluster", manager.id, [1, 2]).await.unwrap();
        let left = store.list("cluster").await.unwrap();
        assert_eq!(left.is_empty(), is_last, "{left:?}");
    }
}

#[tokio::test]
async fn manager_without_its_swarm_in_the_store_is_refused() {
    let refused = open(Memory::default(), 1, 7, false).await;
    let text = refused.err().unwrap().to_string();
    assert!(text.contains("does not contain this swarm"), "{text}");
}

#[tokio::test]
async fn lost_answers_lose_no_change_and_repeat_none() {
    let faulty = Faulty::new(Memory::default());
    let first = open_faulty(faulty.clone(), 1, 7, true).await.unwrap();
    let second = join(&first, 2).await;
    faulty.lost.store(5, Ordering::Relaxed);
    let mut expected = Vec::new();
    for number in 0..60 {
        let id = format!("{number:02}");
        assert_eq!(first.create(&id).await, Ok(()), "{id}");
        expected.push(id);
    }
    assert_eq!(second.ids().await, expected);
}

/// A write that was on its way for very long finds its place in the log free again, because that part was deleted.
#[tokio::test]
async fn late_write_to_a_deleted_part_of_the_log_does_not_count() {
    let store = Memory::default();
    let faulty = Faulty::new(store.clone());
    let first = open_faulty(faulty.clone(), 1, 7, true).await.unwrap();
    first.set_snapshot_interval(10).await;
    let second = join(&first, 2).await;
    faulty.paused.send_replace(true);
    let late = first.create("late");
    let others = async {
        // Once the write waits.
        sleep(Duration::from_millis(300)).await;
        second.store.take_over(first.id);
        second.wait_for_leader(|id| id == 2).await;
        let log = async || store.list("cluster/log").await.unwrap();
        let oldest = log().await.pop().unwrap().key;
        let mut number = 0;
        while log().await[0].key <= oldest {
            second.create_eventually(&format!("{number:03}")).await;
            number += 1;
            sleep(Duration::from_millis(20)).await;
        }
        // The place after the last entry that the first manager knows.
        sleep(Duration::from_millis(300)).await;
        faulty.paused.send_replace(false);
    };
    let (late, ()) = timeout(LIMIT, async { tokio::join!(late, others) })
        .await
        .unwrap();
    assert_eq!(late, Err(Error::NotLeader));
    let ids = first.ids().await;
    assert!(!ids.contains(&"late".to_owned()));
    assert_eq!(second.ids().await, ids);
    second.create("next").await.unwrap();
    assert_eq!(first.ids().await.len(), ids.len() + 1);
}

#[tokio::test]
async fn directory_in_a_newer_format_is_refused() {
    let memory = Memory::default();
    let first = open(memory.another_host(), 1, 7, true).await.unwrap();
    first.store.close().await;
    let format = memory.get("cluster/format").await.unwrap().unwrap();
    assert_eq!(format.value, b"1");
    let newer = memory.put("cluster/format", b"2", kv::Expected::Anything, None);
    newer.await.unwrap();
    let error = open(memory.another_host(), 1, 7, false)
        .await
        .err()
        .unwrap();
    assert!(error.to_string().contains("format 2"), "{error}");
}

#[tokio::test]
async fn managers_write_back_what_a_restored_or_wiped_store_has_lost() {
    for is_wiped in [false, true] {
        let first = open(Memory::default(), 1, 7, true).await.unwrap();
        first.create_eventually("early").await;
        let second = join(&first, 2).await;
        let server = first.host.another_host();
        let backup = server.list("cluster/log").await.unwrap();
        first.create_eventually("late").await;
        assert_eq!(second.ids().await, ["early", "late"]);
        for entry in server
            .list(if is_wiped { "cluster" } else { "cluster/log" })
            .await
            .unwrap()
        {
            if is_wiped || !backup.contains(&entry) {
                server
                    .delete(&entry.key, kv::Expected::Anything)
                    .await
                    .unwrap();
            }
        }
        for manager in [&first, &second] {
            assert_eq!(manager.ids().await, ["early", "late"]);
        }
        leader(&[&first, &second])
            .await
            .create_eventually("next")
            .await;
        // One that starts now has only the store.
        let third = join(leader(&[&first, &second]).await, 3).await;
        for manager in [&first, &second, &third] {
            assert_eq!(manager.ids().await, ["early", "late", "next"]);
        }
    }
}
