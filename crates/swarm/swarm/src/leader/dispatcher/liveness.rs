//! Marks nodes as down or disconnected that miss their heartbeats, and orphans the tasks of nodes that stay down.

use std::sync::Arc;
use std::time::Instant;

use raft_store::Tx;
use swarm_wire::pb::node_status::State;
use tracing::warn;

use super::node_sessions::Event;
use super::node_status::{orphan_tasks, set_status};
use super::sessions::Sessions;
use crate::leader::background::Background;
use crate::replica::grpc_store::ClusterStore;

pub async fn run(cluster: ClusterStore, sessions: Arc<Sessions>, background: Background) {
    let mut changed = sessions.subscribe();
    loop {
        let deadline = sessions.lock().poll_timeout();
        let passed = async {
            match deadline {
                Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = background.stopping() => return,
            _ = changed.changed() => {}
            () = passed => {
                let events = sessions.lock().handle_timeout(Instant::now());
                for event in events {
                    store(&cluster, &sessions, event).await;
                }
            }
        }
    }
}

async fn store(cluster: &ClusterStore, sessions: &Sessions, event: Event) {
    let (node_id, stored) = match &event {
        Event::Away { node_id } => {
            let message = "the daemon is away, but the host answers: its tasks stay";
            warn!(node.id = node_id, "{message}");
            let mark_away = |tx: &mut Tx| {
                if !sessions.lock().is_away(node_id) {
                    return Ok(());
                }
                set_status(tx, node_id, State::Disconnected, message)
            };
            (node_id, cluster.store.update(mark_away).await)
        }
        Event::Down { node_id, unknown } => {
            let message = match unknown {
                true => "heartbeat failure for node in \"unknown\" state",
                false => "heartbeat failure",
            };
            warn!(node.id = node_id, "{message}");
            // The node may have opened another session since.
            let mark_down = |tx: &mut Tx| match sessions.lock().is_down(node_id) {
                true => set_status(tx, node_id, State::Down, message),
                false => Ok(()),
            };
            (node_id, cluster.store.update(mark_down).await)
        }
        Event::Orphaned { node_id } => {
            warn!(
                node.id = node_id,
                "node has been down for a day: its tasks are orphaned"
            );
            let orphan = |tx: &mut Tx| orphan_tasks(tx, node_id);
            (node_id, cluster.store.update(orphan).await)
        }
    };
    if let Err(error) = stored {
        log_failed_write!(
            error,
            node.id = node_id,
            "failed to store the state of a silent node"
        );
    }
    sessions.notify(node_id);
}
