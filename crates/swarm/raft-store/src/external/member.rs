use crate::key::Key;

/// Has one key: `id`, the Raft id of the manager that leads.
pub fn leader_dir(cluster_id: &str) -> String {
    format!("{cluster_id}/leader")
}

/// Which manager this is, and of which swarm.
pub struct Member {
    pub cluster_id: String,
    pub node_id: String,
    /// The managers' shared key. While it is being replaced, there is another one.
    pub keys: Vec<Key>,
}
