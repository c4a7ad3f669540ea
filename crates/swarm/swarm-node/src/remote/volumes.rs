//! Creates volumes on nodes, and moves new ones to their first container.

use axum::http::Method;
use encodings::percent;
use engine_types::volume::CreateRequest;
use engine_types::{Error, Result};
use placement::inventory::{Inventory, Question};
use serde_json::Value;

use super::client::{NodeClient, read_json};
use super::messages::{inventory_target, post_json};

pub async fn create_volume(
    nodes: &NodeClient,
    node_id: &str,
    volume: &CreateRequest,
) -> Result<Value> {
    read_json(
        nodes
            .send(node_id, "/volumes/create", post_json(volume)?)
            .await?,
    )
    .await
}

/// Moves a volume that is still as new. Several requests may do so at once.
pub async fn move_new_volume(
    nodes: &NodeClient,
    volume: &CreateRequest,
    from: &str,
    to: &str,
) -> Result<()> {
    let name = &volume.name;
    create_volume(nodes, to, volume).await?;
    // The survey may have waited for another node for seconds.
    let question = Question {
        volumes: [name.clone()].into(),
        ..Question::default()
    };
    let now: Inventory = nodes
        .ask(from, Method::GET, &inventory_target(&question)?)
        .await?;
    if now.keeps_volume(name) {
        return Err(Error::conflict(format!(
            "volume {name} has just come into use: try again"
        )));
    }
    nodes
        .ask(
            from,
            Method::DELETE,
            &format!("/volumes/{}?force=1", percent::encode(name)),
        )
        .await
}
