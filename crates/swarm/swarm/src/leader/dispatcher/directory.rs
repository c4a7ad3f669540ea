//! Derives the tunnel's directory from the store, once for all sessions.

use std::sync::Arc;

use raft_store::Objects;
use swarm_wire::pb;
use tokio::sync::watch;

use crate::anywhere::{Directory, Switch};
use crate::replica::grpc_store::ClusterStore;

#[derive(Clone)]
pub struct Publisher {
    cluster: ClusterStore,
    latest: watch::Sender<Latest>,
}

struct Latest {
    /// The objects that the edition was last compared with.
    nodes: Objects<pb::Node>,
    edition: Arc<Edition>,
}

struct Edition {
    directory: Directory,
    digest: Vec<u8>,
    /// The digest of the edition before, which most nodes have, and the difference from it.
    previous: Vec<u8>,
    difference: Vec<u8>,
}

impl Edition {
    fn new(directory: Directory, previous: Option<&Self>) -> Arc<Self> {
        Arc::new(Self {
            digest: directory.digest(),
            previous: previous.map_or_default(|p| p.digest.clone()),
            difference: directory.since(previous.map(|p| &p.directory)),
            directory,
        })
    }
}

impl Publisher {
    pub fn new(cluster: ClusterStore) -> Self {
        let state = cluster.view();
        let latest = watch::Sender::new(Latest {
            nodes: state.nodes.clone(),
            edition: Edition::new(Directory::of(&state), None),
        });
        Self { cluster, latest }
    }

    pub async fn run(&self) {
        let mut commits = self.cluster.watch();
        self.refresh();
        while commits.next().await.is_some() {
            self.refresh();
        }
    }

    fn refresh(&self) {
        self.latest.send_if_modified(|latest| {
            // Reading under the lock keeps an older state from replacing a newer one.
            let state = self.cluster.view();
            let switch = Switch::of(&state);
            let former = std::mem::replace(&mut latest.nodes, state.nodes.clone());

            if switch == latest.edition.directory.switch
                && (switch.is_off() || Directory::has_same_members(&former, &state.nodes))
            {
                return false;
            }
            let directory = Directory::of(&state);
            if directory == latest.edition.directory {
                return false;
            }
            latest.edition = Edition::new(directory, Some(&latest.edition));
            true
        });
    }

    /// Starts with all that the store has now, so that a new node finds itself in the directory.
    pub fn subscribe(&self, known_digest: Vec<u8>) -> Subscription {
        self.refresh();
        Subscription {
            publisher: self.clone(),
            latest: self.latest.subscribe(),
            known_digest,
            sent: None,
        }
    }
}

/// Tracks which edition one node has.
pub struct Subscription {
    publisher: Publisher,
    latest: watch::Receiver<Latest>,
    /// The digest in the session's request. Docker's nodes send none, and get nothing.
    known_digest: Vec<u8>,
    sent: Option<Arc<Edition>>,
}

impl Subscription {
    /// Returns the difference to send, or no bytes. The first call always tells the phase.
    /// The switch is at least as new as in a view of the store that was taken before the call.
    pub fn take(&mut self) -> Vec<u8> {
        let published = self.latest.borrow().edition.directory.switch;
        if published != Switch::of(&self.publisher.cluster.view()) {
            self.publisher.refresh();
        }
        let new = self.latest.borrow_and_update().edition.clone();
        if self.known_digest.is_empty() {
            return Vec::new();
        }
        match self.sent.replace(new.clone()) {
            Some(sent) if sent.digest == new.digest => Vec::new(),
            Some(sent) if sent.digest == new.previous => new.difference.clone(),
            Some(sent) => new.directory.since(Some(&sent.directory)),
            None if self.known_digest == new.digest => new.directory.since(Some(&new.directory)),
            None => new.directory.since(None),
        }
    }

    pub async fn changed(&mut self) {
        // This fails only without a publisher.
        let _ = self.latest.changed().await;
    }
}
