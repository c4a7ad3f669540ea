//! The networks that the nodes' hosts are on, which default subnets avoid.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use raft_store::State;
use swarm_wire::pb;

/// The engine label in which a node reports them. It is no protobuf field, because a manager of an
/// older release does not lead once it has seen a field that it does not know.
pub const HOST_NETWORKS_LABEL: &str = "pontoon.host-networks";
/// More than a node reports.
const MAX_PER_NODE: usize = 256;

pub fn host_networks_label(networks: &[IpNet]) -> (String, String) {
    let networks: Vec<String> = networks.iter().map(IpNet::to_string).collect();
    (HOST_NETWORKS_LABEL.to_owned(), networks.join(","))
}

pub(crate) fn reported_networks(node: &pb::Node) -> impl Iterator<Item = IpNet> {
    let engine = node.description.as_ref().and_then(|d| d.engine.as_ref());
    let label = engine.and_then(|engine| engine.labels.get(HOST_NETWORKS_LABEL));
    label
        .into_iter()
        .flat_map(|text| text.split(','))
        .take(MAX_PER_NODE)
        .filter_map(|text| text.parse().ok())
}

/// Returns the networks that a node reports. Of Docker's nodes, only the address is known.
pub fn host_networks(node: &pb::Node) -> Vec<IpNet> {
    let reported = reported_networks(node);
    let status = node.status.as_ref();
    let address = status.and_then(|status| status.addr.parse::<IpAddr>().ok());
    reported.chain(address.map(IpNet::from)).collect()
}

pub(super) fn of_all_nodes(state: &State) -> Vec<IpNet> {
    let all = state.nodes.values().flat_map(|node| host_networks(node));
    BTreeSet::from_iter(all).into_iter().collect()
}
