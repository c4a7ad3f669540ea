//! Swarms whose nodes may be behind any router (`pontoon swarm anywhere`).

use std::collections::BTreeMap;

use lab::Host;

use super::{Shell as _, binary};

pub fn switch_on(manager: &Host, flags: &str) {
    manager.ok(&format!("{} swarm anywhere on {flags}", binary().display()));
}

/// Returns the command for workers that the manager prints.
pub fn join_command(manager: &Host) -> String {
    manager.ok("docker swarm join-token worker | grep 'docker swarm join'")
}

pub fn join_as_printed(worker: &Host, manager: &Host) {
    worker.ok(&join_command(manager));
}

/// Returns a node's paths by the other node's name, such as `direct` or `relayed by h1`.
pub fn paths(from: &Host) -> BTreeMap<String, String> {
    let nodes = from.json(&format!("{} node ls --format json", binary().display()));
    let mut paths = BTreeMap::new();
    for path in nodes[0]["Paths"].as_array().into_iter().flatten() {
        let mut text = path["Kind"].as_str().unwrap().to_owned();
        let relay = path["Relay"].as_str().unwrap();
        if !relay.is_empty() {
            text += &format!(" by {relay}");
        }
        paths.insert(path["Name"].as_str().unwrap().to_owned(), text);
    }
    paths
}

pub fn path(from: &Host, to: &Host) -> String {
    paths(from).remove(&to.name).unwrap_or_default()
}
