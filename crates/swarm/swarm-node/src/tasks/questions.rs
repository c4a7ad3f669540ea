//! What a manager can ask this node.

use engine_types::Result;
use serde::{Deserialize, Serialize};

use super::context::NodeContext;
use crate::anywhere::Paths;

#[derive(Serialize, Deserialize)]
pub enum Question {
    Traffic {
        seconds: Option<u64>,
    },
    Policies,
    /// Whether each of these local volumes has data, if it exists. Without names, it is about all that are not anonymous.
    Volumes {
        names: Option<Vec<String>>,
    },
    /// Whether the node has followed the switch of `pontoon swarm anywhere`.
    Readiness,
    Explain {
        from: String,
        to: String,
        port: Option<String>,
    },
}

/// Tells nothing about containers, so a node that refuses requests of managers may report it too.
pub async fn readiness(context: &NodeContext) -> Paths {
    let mut paths = context.anywhere.paths().await;
    paths.peers.clear();
    paths
}

/// Returns a `Result` in JSON, whose error is a text. Returns nothing for a question of a later release.
pub async fn answer(context: &NodeContext, question: &str) -> Vec<u8> {
    fn json(result: Result<impl Serialize>) -> Vec<u8> {
        serde_json::to_vec(&result.map_err(|error| error.message)).unwrap_or_default()
    }
    match serde_json::from_str(question) {
        Ok(Question::Readiness) => json(Ok(readiness(context).await)),
        Ok(Question::Traffic { seconds }) => json(context.networks.traffic(seconds).await),
        Ok(Question::Explain { from, to, port }) => {
            json(context.engine.explain(&from, &to, port.as_deref()).await)
        }
        Ok(Question::Volumes { names }) => json(context.engine.volumes_with_data(names).await),
        Ok(Question::Policies) => {
            let mut inventory = context.engine.policy_inventory();
            // The manager knows all services.
            inventory.peers.retain(|(_, peer)| !peer.is_task);
            json(Ok(inventory))
        }
        Err(_) => Vec::new(),
    }
}
