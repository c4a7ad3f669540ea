use std::collections::BTreeSet;

use crate::model::{Mapping, Sandbox};
use crate::ports::{PublishPath, PublishPaths};
use crate::state::State;
use crate::userland_proxy::RelayedPort;

/// Published ports that the kernel does not translate, so that a process has to forward their connections.
pub(crate) fn relayed_ports(state: &State, sandbox: &Sandbox) -> BTreeSet<RelayedPort> {
    if sandbox.mappings.is_empty() {
        return BTreeSet::new();
    }
    let paths = state.publish_paths(sandbox);
    sandbox
        .mappings
        .iter()
        .flat_map(|mapping| relayed(mapping, &paths))
        .collect()
}

fn relayed(mapping: &Mapping, paths: &PublishPaths) -> Vec<RelayedPort> {
    let path = PublishPath::of(mapping, paths).filter(|path| path.relayed);
    let (Some(path), Some((first, last))) = (path, mapping.host_ports()) else {
        return Vec::new();
    };
    let port = |host_port| RelayedPort {
        protocol: mapping.protocol.clone(),
        at: (mapping.host_ip, host_port).into(),
        to: (path.container, mapping.target + (host_port - first)).into(),
    };
    (first..=last).map(port).collect()
}
