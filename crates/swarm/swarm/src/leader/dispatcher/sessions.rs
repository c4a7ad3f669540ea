//! The sessions of all nodes, and who has to know when something changes for a node: its streams and the timer.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::node_sessions::NodeSessions;

pub struct Sessions {
    nodes: Mutex<NodeSessions>,
    changed: watch::Sender<()>,
    /// By node: its streams wait here. A commit wakes only those of the nodes that it concerns.
    streams: Mutex<BTreeMap<String, watch::Sender<()>>>,
}

impl Sessions {
    pub fn new(nodes: NodeSessions) -> Self {
        Self {
            nodes: Mutex::new(nodes),
            changed: watch::Sender::new(()),
            streams: Mutex::default(),
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, NodeSessions> {
        self.nodes.lock()
    }

    /// Tells the timer and the node's streams that a session was opened or has ended.
    pub fn notify(&self, node_id: &str) {
        self.changed.send_replace(());
        self.wake(node_id);
    }

    /// For the timer: returns when a session was opened or has ended.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<()>>> {
        self.streams.lock()
    }

    /// For a stream: returns when something may have changed for the node. Subscribe before reading the store.
    pub fn subscribe_node(&self, node_id: &str) -> watch::Receiver<()> {
        let mut streams = self.streams();
        streams.entry(node_id.to_owned()).or_default().subscribe()
    }

    /// Wakes the node's streams.
    pub fn wake(&self, node_id: &str) {
        let mut streams = self.streams();
        // Fails if all streams have ended.
        if streams.get(node_id).is_some_and(|s| s.send(()).is_err()) {
            streams.remove(node_id);
        }
    }

    pub fn wake_all(&self) {
        self.streams().retain(|_, stream| stream.send(()).is_ok());
    }
}
