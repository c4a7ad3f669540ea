//! Keeps the managers' index up to date: at once after a client has created something, and otherwise by the nodes' events.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use axum::extract::Request;
use axum::http::Method;
use engine_types::system::Event;
use engine_types::volume::ListResponse;
use engine_types::{Error, ErrorKind, Filters, Result, from_reply};
use futures_util::StreamExt as _;
use placement::NodeEngine;
use placement::index::Holdings;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::client::{LONG_WAIT, NodeClient};
use super::messages::{filters_parameter, lines};

const ATTEMPTS: usize = 5;
/// The least time between two listings of a busy node, and between two searches for new nodes.
const PAUSE: Duration = Duration::from_millis(500);
/// The most time between two listings of a node, in case an event was lost.
const PERIOD: Duration = Duration::from_secs(60);
const EVENTS_AT_ONCE: usize = 1024;

/// Follows all nodes whenever this one is a manager. Never returns.
pub async fn keep_index(nodes: NodeClient) {
    let mut followers = BTreeMap::<String, JoinHandle<_>>::new();
    loop {
        followers.retain(|_, follower| !follower.is_finished());
        for node in nodes.cluster.engines().unwrap_or_default() {
            if node.problem.is_none() {
                followers
                    .entry(node.id.clone())
                    .or_insert_with(|| boxed::spawn(follow(nodes.clone(), node)));
            }
        }
        sleep(PAUSE).await;
    }
}

/// Ends with the connection to the node.
async fn follow(nodes: NodeClient, node: NodeEngine) {
    let filters = filter("event", &["create", "destroy", "rename"]);
    let Ok(response) = nodes
        .send(&node.id, &format!("/events?{filters}"), Request::default())
        .await
    else {
        return;
    };
    let is_refused = !response.status().is_success();
    let changes = lines(response).filter_map(|event| {
        let event: Event = from_reply(&event).unwrap_or_default();
        let attributes = event.actor.attributes;
        let is_of_task = attributes.contains_key("com.docker.swarm.task.id");
        std::future::ready((event.scope == "local" && !is_of_task).then_some(()))
    });
    let mut changes = pin!(changes.ready_chunks(EVENTS_AT_ONCE));
    loop {
        let mut period = PERIOD;
        if let Err(error) = update(&nodes, &node).await {
            tracing::debug!(node = node.name, %error, "cannot update the index");
            period = LONG_WAIT;
        }
        sleep(if is_refused { LONG_WAIT } else { PAUSE }).await;
        if let Ok(None) = timeout(period, changes.next()).await {
            return;
        }
    }
}

/// Records what a client has just made on a node. Without a quorum that fails.
pub async fn note_change(nodes: &NodeClient, node: &NodeEngine) -> Result<()> {
    update(nodes, node).await.map_err(|error| {
        nodes.cluster.outdated_in_index().insert(node.id.clone());
        error.context(format!(
            "the managers have not yet recorded what node {} holds",
            node.name
        ))
    })
}

async fn update(nodes: &NodeClient, node: &NodeEngine) -> Result<()> {
    let attempts = async {
        // Another request or manager may write the same record first.
        let mut attempts = 1;
        loop {
            match nodes
                .cluster
                .update_index(&node.id, holdings(nodes, node))
                .await
            {
                Err(error) if error.kind != ErrorKind::Unavailable && attempts < ATTEMPTS => {
                    attempts += 1
                }
                done => return done,
            }
        }
    };
    timeout(LONG_WAIT, attempts)
        .await
        .map_err(|_| Error::unavailable("the node or the leader does not answer"))?
}

async fn holdings(nodes: &NodeClient, node: &NodeEngine) -> Result<Holdings> {
    let local_networks = format!("/networks?{}", filter("scope", &["local"]));
    let (containers, listed, networks) = tokio::try_join!(
        nodes.ask(&node.id, Method::GET, "/containers/json?all=1"),
        nodes.ask::<ListResponse>(&node.id, Method::GET, "/volumes"),
        nodes.ask(&node.id, Method::GET, &local_networks),
    )?;
    let may_lack_volumes = listed.warnings.is_some_and(|warnings| !warnings.is_empty());
    let mut volumes = Vec::new();
    let mut plugin_volumes = Vec::new();
    for volume in listed.volumes {
        if volume.driver == "local" {
            volumes.push(volume.name);
        } else {
            plugin_volumes.push(volume.name);
        }
    }
    Ok(Holdings {
        containers,
        volumes,
        plugin_volumes,
        may_lack_volumes,
        networks,
    })
}

fn filter(key: &str, values: &[&str]) -> String {
    let values = values.iter().map(ToString::to_string).collect();
    filters_parameter(&Filters(BTreeMap::from([(key.to_owned(), values)])))
}
