//! The networks that the nodes' hosts are on, which default subnets avoid.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use raft_store::State;
use swarm_wire::pb;

use crate::labels::HOST_NETWORKS;

pub(crate) fn reported_networks(node: &pb::Node) -> impl Iterator<Item = IpNet> {
    HOST_NETWORKS.get(&node.description).into_iter().flatten()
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
