use std::collections::BTreeSet;

use crate::model::Mapping;
use crate::ports::{PublishPath, PublishPaths};
use crate::state::State;
use crate::userland_proxy::RelayedPort;

/// Published ports that the kernel does not translate, so that a process has to forward their connections.
pub(crate) fn relayed_ports(state: &State) -> BTreeSet<RelayedPort> {
    let publishing = state.sandboxes.values().filter(|s| !s.mappings.is_empty());
    let relayed = publishing.flat_map(|sandbox| {
        let paths = state.publish_paths(sandbox);
        let mappings = sandbox.mappings.iter();
        mappings.flat_map(move |mapping| relayed(mapping, &paths))
    });
    relayed.collect()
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
