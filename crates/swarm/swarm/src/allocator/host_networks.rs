//! The networks that the nodes' hosts are on, which default subnets avoid.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use raft_store::State;
use swarm_wire::pb;

/// More than a node reports.
const MAX_PER_NODE: usize = 256;

/// Returns the networks that a node reports. Of Docker's nodes, only the address is known.
pub fn host_networks(node: &pb::Node) -> Vec<IpNet> {
    let reported = node.description.iter().flat_map(|d| &d.host_networks);
    let reported = reported
        .take(MAX_PER_NODE)
        .filter_map(|text| text.parse().ok());
    let status = node.status.as_ref();
    let address = status.and_then(|status| status.addr.parse::<IpAddr>().ok());
    reported.chain(address.map(IpNet::from)).collect()
}

pub(super) fn of_all_nodes(state: &State) -> Vec<IpNet> {
    let all = state.nodes.values().flat_map(|node| host_networks(node));
    BTreeSet::from_iter(all).into_iter().collect()
}
