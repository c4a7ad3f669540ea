//! Tells plugins whose networks reach other hosts which nodes the swarm has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::lookup::find_network_plugin;
use crate::context::Context;
use crate::plugin_interface::Node;

/// Tells plugins about changes whenever `changed` is notified. Each plugin has a task of its own, which holds up no other.
pub(crate) async fn follow_nodes(context: Weak<Context>, changed: Arc<Notify>) {
    let mut wakers = BTreeMap::<String, Arc<Notify>>::new();
    let mut tasks = JoinSet::new();
    loop {
        changed.notified().await;
        let Some(current) = context.upgrade() else {
            return;
        };
        for name in current.state().drivers.plugin_driver_names() {
            let waker = wakers.entry(name.clone()).or_insert_with(|| {
                let waker = Arc::new(Notify::new());
                tasks.spawn(follow_for(context.clone(), name, waker.clone()));
                waker
            });
            waker.notify_one();
        }
    }
}

/// The nodes that one run of a plugin has been told of.
#[derive(Default)]
struct Known {
    activation: u64,
    nodes: BTreeSet<Node>,
}

async fn follow_for(context: Weak<Context>, name: String, changed: Arc<Notify>) {
    let mut known = Known::default();
    loop {
        changed.notified().await;
        let Some(context) = context.upgrade() else {
            return;
        };
        update_plugin(&context, &name, &mut known).await;
    }
}

/// A plugin that cannot be reached is told with the next change. One that has restarted is told of all nodes again.
async fn update_plugin(context: &Context, name: &str, known: &mut Known) {
    let plugin = match find_network_plugin(context, name).await {
        Ok(plugin) if plugin.is_multi_host() => plugin,
        Ok(_) => return,
        Err(error) => {
            tracing::debug!(plugin = name, %error, "cannot tell the plugin about the swarm's nodes");
            return;
        }
    };
    let now = context.state().swarm_nodes();
    if std::mem::replace(&mut known.activation, plugin.activation()) != plugin.activation() {
        // The plugin may have stored the nodes, so it is still told of those that have left.
        known.nodes.retain(|node| !now.contains(node));
    }
    let before = known.nodes.clone();
    let left = before.difference(&now).map(|node| (node, false));
    let joined = now.difference(&before).map(|node| (node, true));
    for (node, present) in left.chain(joined) {
        if let Err(error) = plugin.discover(node, present).await {
            tracing::warn!(plugin = name, node = %node.address, %error, "cannot tell the plugin that a node has joined or left");
        } else if present {
            known.nodes.insert(node.clone());
        } else {
            known.nodes.remove(node);
        }
    }
}
