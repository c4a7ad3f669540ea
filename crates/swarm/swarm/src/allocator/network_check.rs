//! Checks whether a requested network could be allocated.

use ipam::vxlan::VNIS;
use ipnet::IpNet;
use raft_store::State;
use swarm_wire::pb;

use super::host_networks::of_all_nodes;
use super::subnets::Networks;
use crate::ext::NetworkExt;

/// Checks before a network is created that it can be allocated in addition to the existing ones.
pub fn check_network(
    state: &State,
    spec: &pb::NetworkSpec,
    avoid: &[IpNet],
) -> Result<(), ipam::Error> {
    let network = pb::Network {
        spec: Some(spec.clone()),
        ..Default::default()
    };
    if network.leader_calls_plugin() {
        return Ok(());
    }
    allocate_all(state, avoid)
        .allocate(&network, avoid, &[])
        .map(drop)
}

/// Returns a network as it is allocated beside the existing ones. The managers give it subnets only if it has `ipam`.
pub fn plan_with_plugins(
    state: &State,
    network: &pb::Network,
    avoid: &[IpNet],
) -> Result<pb::Network, ipam::Error> {
    let mut networks = allocate_all(state, avoid);
    // The lowest free VNI may be that of a network which nodes are still removing.
    networks.next_vni = rand::random_range(VNIS);
    networks.allocate(network, avoid, &of_all_nodes(state))
}

/// Checks before a cluster is created that its first network can be allocated.
pub fn check_first_network(
    cluster: &pb::Cluster,
    network: &pb::Network,
    avoid: &[IpNet],
) -> Result<(), ipam::Error> {
    let mut networks = Networks::default();
    networks.set_pools(cluster);
    networks.allocate(network, avoid, &[]).map(drop)
}

/// Returns the networks with their subnets and gateways, without any other address.
pub fn allocate_all(state: &State, avoid: &[IpNet]) -> Networks {
    let mut networks = Networks::default();
    for cluster in state.clusters.values() {
        networks.set_pools(cluster);
    }
    // Networks that are not allocated yet may have their subnets in the spec.
    let (allocated, pending): (Vec<_>, Vec<_>) =
        state.networks.values().partition(|n| n.ipam.is_some());
    for network in allocated {
        networks.reserve(network);
    }
    for network in pending.into_iter().filter(|n| !n.leader_calls_plugin()) {
        if let Err(reason) = networks.allocate(network, avoid, &of_all_nodes(state)) {
            tracing::debug!(
                network = network.id,
                %reason,
                "ignored a network that cannot be allocated"
            );
        }
    }
    networks
}
