//! What rules know of an endpoint.

use std::collections::BTreeMap;

use peers::Identity;
use sha2::{Digest as _, Sha256};

pub(crate) const STACK: &str = "com.docker.stack.namespace";
const SERVICE: &str = "com.docker.swarm.service.name";
const PROJECT: &str = "com.docker.compose.project";
pub const COMPOSE_SERVICE: &str = "com.docker.compose.service";
/// The label by which the leader tells a task the names of its stack that a stranger has too, with commas between them. A leader of
/// 0.6.0 would replace a task for a label that begins with `pontoon.`.
pub const STACK_NAMES: &str = "com.docker.pontoon.stack-names";
const HOST: &str = "host:";
/// So that an identity fits into a packet of gossip.
const MAX_LABELS: usize = 48;

/// Returns a number that stands for these texts on all hosts and in all releases. It is never 0.
pub fn id(parts: &[&str]) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    let hash = hash.finalize();
    hash.first_chunk()
        .map_or(1, |bytes| u64::from_be_bytes(*bytes).max(1))
}

/// Whether rules can ask for a label. Those that tools add differ from one container to the next.
pub(crate) fn is_selectable(key: &str) -> bool {
    [STACK, PROJECT].contains(&key)
        || !(key.starts_with("com.docker.") || key.starts_with("pontoon."))
}

/// The stack or Compose project that these labels belong to; empty for none.
pub fn stack(labels: &BTreeMap<String, String>) -> &str {
    labels
        .get(STACK)
        .or(labels.get(PROJECT))
        .map_or("", String::as_str)
}

/// Returns what stands for a container's name in the identity of a host. No container's name has a colon.
pub fn host_endpoint(host: &str) -> String {
    format!("{HOST}{host}")
}

/// Undoes [`host_endpoint`]. Returns `None` for a container.
pub fn host_of(container: &str) -> Option<&str> {
    container.strip_prefix(HOST)
}

/// Returns the words by which a rule names a container or a host.
pub fn name_container(container: &str) -> String {
    match host_of(container) {
        Some(host) => format!("host {host}"),
        None => format!("container {container}"),
    }
}

/// Describes a container by its name and labels.
pub fn identity(container: &str, labels: &BTreeMap<String, String>) -> Identity {
    let of_compose = labels.get(PROJECT).zip(labels.get(COMPOSE_SERVICE));
    let of_compose = of_compose.map(|(project, service)| format!("{project}_{service}"));
    let selectable = labels
        .iter()
        .filter(|(key, _)| is_selectable(key))
        .take(MAX_LABELS);
    let mut hashes: Vec<u64> = selectable.map(|(key, value)| id(&[key, value])).collect();
    hashes.sort_unstable();
    Identity {
        container: container.to_owned(),
        service: labels
            .get(SERVICE)
            .cloned()
            .or(of_compose)
            .unwrap_or_default(),
        stack: stack(labels).to_owned(),
        is_task: labels.contains_key(SERVICE),
        labels: hashes,
        ..Identity::default()
    }
}

/// Returns an id that is the same for endpoints which no rule can tell apart, such as the tasks of a service.
pub fn group(identity: &Identity) -> u64 {
    let container = if identity.is_task {
        ""
    } else {
        &identity.container
    };
    id(&[
        "group",
        &identity.service,
        container,
        &format!("{:x?}", identity.labels),
    ])
}
