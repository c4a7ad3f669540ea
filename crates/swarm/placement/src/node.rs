//! Nodes, and names of the form `NODE/NAME`.

use engine_types::Error;
use swarm_wire::pb;

/// A node of the swarm, this one included.
#[derive(Clone, Debug, Default)]
pub struct NodeEngine {
    pub id: String,
    /// Its host name, or its id if another node that is up has the same.
    pub name: String,
    pub is_own: bool,
    /// The leader has a session with it, so it can get containers.
    pub is_ready: bool,
    pub address: String,
    /// `active`, `pause` or `drain`.
    pub availability: String,
    /// Whether it takes requests of managers while it is up.
    pub is_offered: bool,
    /// Why it cannot be asked, as a sentence that names it.
    pub problem: Option<String>,
    pub plugins: Vec<pb::PluginDescription>,
}

impl NodeEngine {
    /// Whether it announces a driver of the kind `Volume`, `Network` or `Log`.
    pub fn has_plugin(&self, kind: &str, name: &str) -> bool {
        swarm::standalone::has_plugin(&self.plugins, kind, name)
    }
}

/// Takes a node's name or id off the front of `reference`, if there is one.
pub fn split_name<'a>(nodes: &[NodeEngine], reference: &'a str) -> (Option<NodeEngine>, &'a str) {
    let reference = reference.trim_prefix('/');
    let Some((first, name)) = reference.split_once('/') else {
        return (None, reference);
    };
    let by_id = nodes.iter().find(|node| node.id == first);
    match by_id.or_else(|| nodes.iter().find(|node| node.name == first)) {
        Some(node) => (Some(node.clone()), name),
        None => (None, reference),
    }
}

/// Returns Docker's error for a container name that is taken, with the node of its holder.
pub fn name_conflict(name: &str, holder: &str, node: &NodeEngine) -> Error {
    Error::conflict(format!(
        "Conflict. The container name \"/{name}\" is already in use by container {holder:?} on \
         node {}. You have to remove (or rename) that container to be able to reuse that name.",
        node.name
    ))
}
