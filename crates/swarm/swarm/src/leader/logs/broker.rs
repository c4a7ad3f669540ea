//! Open log subscriptions, and the nodes that can publish to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use swarm_wire::pb;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;

use crate::id::new_id;

pub(super) type Sink = mpsc::Sender<Result<pb::SubscribeLogsMessage, Status>>;

/// The nodes that have selected logs.
#[derive(Default)]
pub(super) struct Targets {
    pub nodes: BTreeSet<String>,
    /// Selected tasks without a node.
    pub unscheduled: BTreeSet<String>,
}

#[derive(Clone, Default)]
pub(super) struct Broker(Arc<Shared>);

struct Shared {
    state: Mutex<Inner>,
    changed: watch::Sender<()>,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }
}

#[derive(Default)]
struct Inner {
    subscriptions: BTreeMap<String, Subscription>,
    /// Number of subscription streams of each node. A node that reconnects has two for a moment.
    listeners: BTreeMap<String, usize>,
}

struct Subscription {
    selector: pb::LogSelector,
    options: pb::LogSubscriptionOptions,
    /// Nodes that publish to it.
    nodes: BTreeSet<String>,
    /// Nodes that have not finished.
    open: BTreeSet<String>,
    problems: Vec<String>,
    /// Number of messages received from nodes.
    received: usize,
    sink: Sink,
    _closed: DropGuard,
}

impl Broker {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.state.lock()
    }

    /// Opens a subscription and returns its id. The token is cancelled when the subscription is closed.
    pub fn open(
        &self,
        selector: pb::LogSelector,
        options: pb::LogSubscriptionOptions,
        targets: Targets,
        sink: Sink,
    ) -> (String, CancellationToken) {
        let id = new_id();
        let closed = CancellationToken::new();
        let mut inner = self.lock();
        let (present, absent): (BTreeSet<_>, BTreeSet<_>) = targets
            .nodes
            .iter()
            .cloned()
            .partition(|node| inner.listeners.contains_key(node));
        let mut problems: Vec<_> = absent
            .iter()
            .map(|node| format!("node {node} is not available"))
            .collect();
        let waiting = targets.unscheduled.iter();
        problems.extend(waiting.map(|task| format!("task {task} has not been scheduled")));
        let subscription = Subscription {
            selector,
            options,
            nodes: targets.nodes,
            open: present,
            problems,
            received: 0,
            sink,
            _closed: closed.clone().drop_guard(),
        };
        inner.subscriptions.insert(id.clone(), subscription);
        inner.close_if_complete(&id);
        self.0.changed.send_replace(());
        (id, closed)
    }

    /// Adds nodes to a subscription.
    pub fn extend(&self, id: &str, targets: Targets) {
        let mut inner = self.lock();
        let Some(subscription) = inner.subscriptions.get_mut(id) else {
            return;
        };
        let before = subscription.nodes.len();
        subscription.nodes.extend(targets.nodes);
        if subscription.nodes.len() > before {
            self.0.changed.send_replace(());
        }
    }

    pub fn close(&self, id: &str) {
        self.lock().subscriptions.remove(id);
        self.0.changed.send_replace(());
    }

    /// Returns the reader of a subscription, for a message that a node has sent.
    pub fn sink(&self, id: &str) -> Option<Sink> {
        let mut inner = self.lock();
        let subscription = inner.subscriptions.get_mut(id)?;
        subscription.received += 1;
        Some(subscription.sink.clone())
    }

    /// Returns how many messages the reader has received; `None` while messages are waiting for it.
    pub fn delivered(&self, id: &str) -> Option<usize> {
        let inner = self.lock();
        let subscription = inner.subscriptions.get(id)?;
        let sink = &subscription.sink;
        (sink.capacity() == sink.max_capacity()).then_some(subscription.received)
    }

    /// Notes that a node can publish. The receiver is notified when subscriptions change.
    pub fn connect(&self, node_id: &str) -> watch::Receiver<()> {
        *self.lock().listeners.entry(node_id.to_owned()).or_default() += 1;
        self.0.changed.subscribe()
    }

    pub fn disconnect(&self, node_id: &str) {
        let mut inner = self.lock();
        let Some(streams) = inner.listeners.get_mut(node_id) else {
            return;
        };
        *streams -= 1;
        if *streams > 0 {
            return;
        }
        inner.listeners.remove(node_id);
        let ids: Vec<_> = inner.subscriptions.keys().cloned().collect();
        for id in ids {
            inner.finish_node(&id, node_id, Some("disconnected unexpectedly"));
        }
    }

    /// Returns the messages that tell a node about new and closed subscriptions. `announced` are those that it knows.
    pub fn announcements(
        &self,
        node_id: &str,
        announced: &mut BTreeSet<String>,
    ) -> Vec<pb::SubscriptionMessage> {
        let inner = self.lock();
        let wanted = inner
            .subscriptions
            .iter()
            .filter(|(_, s)| s.nodes.contains(node_id));
        let wanted: BTreeMap<_, _> = wanted.collect();
        let closed = announced
            .iter()
            .filter(|id| !wanted.contains_key(id))
            .map(|id| pb::SubscriptionMessage {
                id: id.clone(),
                close: true,
                ..Default::default()
            });
        let new = wanted
            .iter()
            .filter(|(id, _)| !announced.contains(**id))
            .map(|(id, s)| pb::SubscriptionMessage {
                id: (*id).clone(),
                selector: Some(s.selector.clone()),
                options: Some(s.options.clone()),
                close: false,
            });
        let messages = closed.chain(new).collect();
        *announced = wanted.into_keys().cloned().collect();
        messages
    }

    /// Notes that a node has published everything, or failed with a `problem`.
    pub fn finish_node(&self, id: &str, node_id: &str, problem: Option<&str>) {
        self.lock().finish_node(id, node_id, problem);
        self.0.changed.send_replace(());
    }
}

impl Inner {
    fn finish_node(&mut self, id: &str, node_id: &str, problem: Option<&str>) {
        let Some(subscription) = self.subscriptions.get_mut(id) else {
            return;
        };
        if !subscription.open.remove(node_id) {
            return;
        }
        let problem = problem.map(|problem| format!("node {node_id} {problem}"));
        subscription.problems.extend(problem);
        self.close_if_complete(id);
    }

    /// Closes a subscription when its last node has finished, unless it follows the logs.
    fn close_if_complete(&mut self, id: &str) {
        let complete = self
            .subscriptions
            .get(id)
            .is_some_and(|s| !s.options.follow && s.open.is_empty());
        if !complete {
            return;
        }
        let Some(subscription) = self.subscriptions.remove(id) else {
            return;
        };
        if subscription.problems.is_empty() {
            return;
        }
        let warning = Status::unknown(format!(
            "warning: incomplete log stream. some logs could not be retrieved for the following reasons: {}",
            subscription.problems.join(", ")
        ));
        let sink = subscription.sink;
        // The channel may be full of lines that a slow reader has not taken yet.
        boxed::spawn(async move {
            let _ = sink.send(Err(warning)).await;
        });
    }
}
