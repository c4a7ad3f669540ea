//! Connections to the other managers. They carry Raft's messages, and the calls that only the leader can answer.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use raft_store::{Error, Key, Message, Store};
use swarm_wire::pb;
use swarm_wire::pb::raft_client::RaftClient;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tracing::{info, warn};

use super::resolve;
use crate::ca::{Identity, MANAGER};
use crate::rpc::{status_text, time_for, with_deadline};
use crate::tls::dial::connect_lasting;

/// Messages that wait for one manager. Raft sends again what does not fit.
const QUEUE: usize = 512;

/// Messages on their way to one manager. Each commit causes two, so a far manager would fall behind
/// if each message waited for the answer to the last one.
const MAX_IN_FLIGHT: usize = 128;

/// No message follows a longer one until that has arrived. HTTP/2 would interleave their frames:
/// short messages would overtake long ones, and on a narrow link all would miss their deadlines.
const MAX_PIPELINED_BYTES: usize = 16 << 10;

/// How long a snapshot may take for each of its parts, and for the answer.
const PART_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(crate) struct Peers(Arc<Inner>);

struct Inner {
    identity: Identity,
    store: Store,
    /// `<data-root>/swarm`.
    dir: PathBuf,
    /// By raft id.
    links: Mutex<HashMap<u64, Connection>>,
}

#[derive(Default)]
struct Connection {
    queue: Option<mpsc::Sender<Message>>,
    channel: Option<Channel>,
    reachable: bool,
}

impl Peers {
    pub fn new(identity: Identity, store: Store, dir: PathBuf) -> Self {
        Self(Arc::new(Inner {
            identity,
            store,
            dir,
            links: Mutex::default(),
        }))
    }

    fn links(&self) -> MutexGuard<'_, HashMap<u64, Connection>> {
        self.0.links.lock()
    }

    /// Whether the last message has reached the manager with this raft id.
    pub fn is_reachable(&self, raft_id: u64) -> bool {
        self.links()
            .get(&raft_id)
            .is_some_and(|link| link.reachable)
    }

    /// Returns a channel to a manager. It is shared until a call fails.
    pub async fn channel(&self, raft_id: u64) -> Result<Channel, Status> {
        let open = self.links().get(&raft_id).and_then(|l| l.channel.clone());
        if let Some(channel) = open {
            return Ok(channel);
        }
        let group = self.0.store.status().borrow().clone();
        let addr = resolve::address(raft_id, &group, &self.0.identity, &self.0.dir).await?;
        // With an external store, a follower sends nothing that would show it that a manager has restarted.
        let live = self.0.identity.live.clone();
        let channel = connect_lasting(&addr, move || live.get().client.clone(), MANAGER).await?;
        self.links().entry(raft_id).or_default().channel = Some(channel.clone());
        Ok(channel)
    }

    /// Forgets a channel that has failed.
    pub fn disconnected(&self, raft_id: u64) {
        if let Some(link) = self.links().get_mut(&raft_id) {
            link.channel = None;
        }
    }

    /// Sends the store's messages until `stop`.
    pub async fn run(self, mut messages: mpsc::Receiver<Message>, stop: CancellationToken) {
        while let Some(Some(message)) = stop.run_until_cancelled(messages.recv()).await {
            let (to, is_snapshot) = (message.to, message.is_snapshot);
            let queue = {
                let mut links = self.links();
                let queue = &mut links.entry(to).or_default().queue;
                queue
                    .get_or_insert_with(|| {
                        let (queue, receiver) = mpsc::channel(QUEUE);
                        let sending = self.clone().send_to(to, receiver);
                        boxed::spawn(stop.clone().run_until_cancelled_owned(sending));
                        queue
                    })
                    .clone()
            };
            if queue.try_send(message).is_err() {
                self.0.store.report(to, is_snapshot, false);
            }
        }
    }

    /// Sends messages to one manager, until it was removed. The manager may take messages that
    /// arrive together in another order, which Raft allows.
    async fn send_to(self, to: u64, mut queue: mpsc::Receiver<Message>) {
        let store = &self.0.store;
        let mut in_flight = FuturesUnordered::new();
        let mut window = 1;
        // Nothing follows a snapshot while it is in flight.
        let mut last_is_snapshot = false;
        loop {
            let (is_snapshot, sent) = tokio::select! {
                biased;
                Some(ended) = in_flight.next() => ended,
                Some(message) = queue.recv(), if in_flight.len() < window => {
                    window = self.window_after(&message);
                    last_is_snapshot = message.is_snapshot;
                    in_flight.push(async { (message.is_snapshot, self.send(message).await) });
                    continue;
                }
                else => return,
            };
            self.note_reachability(to, &sent);
            if sent.is_ok() {
                store.report(to, is_snapshot, true);
            } else {
                self.disconnected(to);
                in_flight.clear();
                store.report(to, last_is_snapshot, false);
                // The messages that waited meanwhile are out of date.
                while let Ok(late) = queue.try_recv() {
                    store.report(to, late.is_snapshot, false);
                }
            }
            if in_flight.is_empty() && store.status().borrow().removed.contains(&to) {
                self.links().remove(&to);
                return;
            }
        }
    }

    /// Returns how many messages may be in flight once this one is sent. Without a connection that
    /// is one, since each message would open its own.
    fn window_after(&self, message: &Message) -> usize {
        let links = self.links();
        let is_connected = links.get(&message.to).is_some_and(|l| l.channel.is_some());
        let bytes: usize = message.parts.iter().map(Vec::len).sum();
        if is_connected && !message.is_snapshot && bytes <= MAX_PIPELINED_BYTES {
            MAX_IN_FLIGHT
        } else {
            1
        }
    }

    fn note_reachability(&self, to: u64, sent: &Result<(), Status>) {
        let was_reachable = self.is_reachable(to);
        self.links().entry(to).or_default().reachable = sent.is_ok();
        match sent {
            Ok(()) if !was_reachable => info!(manager = format!("{to:x}"), "manager is reachable"),
            Err(status) if was_reachable => {
                let error = status_text(status);
                warn!(manager = format!("{to:x}"), error, "manager is unreachable");
            }
            _ => {}
        }
    }

    /// Tells another manager the key with which the leader will encrypt the external store. Returns when it is stored there.
    pub async fn send_shared_key(&self, to: u64, key: &Key) -> Result<(), Status> {
        let mut client = RaftClient::new(self.channel(to).await?);
        let request = with_deadline(pb::ProcessRaftMessageRequest {
            message: Vec::new(),
            store_key: key.bytes().to_vec(),
        });
        let sent = timeout(
            crate::rpc::RPC_TIMEOUT,
            client.process_raft_message(request),
        );
        let late = |_| Status::deadline_exceeded("the manager does not answer");
        sent.await.map_err(late)?.map(drop)
    }

    async fn send(&self, message: Message) -> Result<(), Status> {
        let mut client = RaftClient::new(self.channel(message.to).await?);
        let late = |_| Status::deadline_exceeded("the manager does not answer");
        let sent = if message.is_snapshot {
            send_snapshot(client, message.parts).await
        } else {
            let request = pb::ProcessRaftMessageRequest {
                message: message.parts.into_iter().next().unwrap_or_default(),
                store_key: Vec::new(),
            };
            let time = time_for(&request);
            let sent = timeout(time, client.process_raft_message(with_deadline(request)));
            sent.await.map_err(late)?.map(drop)
        };
        match sent {
            Err(status)
                if status.code() == Code::NotFound
                    && status.message() == Error::Removed.to_string() =>
            {
                self.0.store.report_removed();
                Ok(())
            }
            sent => sent,
        }
    }
}

/// Sends a snapshot of any size, as long as its parts are taken.
async fn send_snapshot(mut client: RaftClient<Channel>, parts: Vec<Vec<u8>>) -> Result<(), Status> {
    let progress = Arc::new(Notify::new());
    let taken = progress.clone();
    let parts = parts.into_iter().map(move |message| {
        taken.notify_one();
        pb::StreamRaftMessageRequest { message }
    });
    let stalled = async { while timeout(PART_TIMEOUT, progress.notified()).await.is_ok() {} };
    tokio::select! {
        sent = client.stream_raft_message(tokio_stream::iter(parts)) => sent.map(drop),
        () = stalled => Err(Status::deadline_exceeded("the manager does not take the snapshot")),
    }
}
