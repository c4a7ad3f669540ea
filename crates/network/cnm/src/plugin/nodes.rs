//! Tells plugins whose networks reach other hosts which nodes the swarm has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::client::Node;
use super::lookup::find_network_plugin;
use crate::context::Context;

/// Tells plugins about changes whenever `changed` is notified. Ends when the context is dropped.
pub(crate) async fn follow_nodes(context: Weak<Context>, changed: Arc<Notify>) {
    let mut known = BTreeMap::<String, BTreeSet<Node>>::new();
    loop {
        changed.notified().await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let plugins = context.state().drivers.plugin_driver_names();
        let mut updates = JoinSet::new();
        for plugin in plugins {
            let before = known.remove(&plugin).unwrap_or_default();
            updates.spawn(update_plugin(context.clone(), plugin, before));
        }
        drop(context);
        while let Some(updated) = updates.join_next().await {
            known.extend(updated);
        }
    }
}

/// Returns the nodes that the plugin knows now. A plugin that cannot be reached is told with the next change.
async fn update_plugin(
    context: Arc<Context>,
    name: String,
    before: BTreeSet<Node>,
) -> (String, BTreeSet<Node>) {
    let plugin = match find_network_plugin(&context, &name).await {
        Ok(plugin) if plugin.is_multi_host() => plugin,
        Ok(_) => return (name, before),
        Err(error) => {
            tracing::debug!(plugin = name, %error, "cannot tell the plugin about the swarm's nodes");
            return (name, before);
        }
    };
    let now = context.state().swarm_nodes();
    let left = before.difference(&now).map(|node| (node, false));
    let joined = now.difference(&before).map(|node| (node, true));
    for (node, present) in left.chain(joined) {
        if let Err(error) = plugin.discover(node, present).await {
            tracing::warn!(plugin = name, node = %node.address, %error, "cannot tell the plugin that a node has joined or left");
        }
    }
    (name, now)
}
