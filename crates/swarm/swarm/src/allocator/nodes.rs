//! Allocates an address for each node in the overlay networks of its tasks and in the ingress network.
//!
//! Docker's nodes use it as the source address of load-balanced connections, and start no task without it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use prost::Message as _;
use raft_store::{Error, Kind, State};
use swarm_wire::{Shared, pb};

use super::Allocator;
use super::addresses::attachment_addresses;
use super::leases::is_waiting_for_plugin;
use super::subnets::Holder;
use crate::ext::{NetworkExt, NodeExt, REQUESTED_DRIVER_LABEL, TaskExt};
use crate::pass::Pass;

impl Allocator {
    /// Most tasks come to a node that has their networks already. Its other tasks need no look then.
    pub(super) fn check_placed_tasks(&mut self, state: &State) {
        for task in std::mem::take(&mut self.placed) {
            if let Some(node) = state.nodes.get(&task.node_id)
                && !network_ids(&task.networks)
                    .all(|id| network_ids(&node.attachments).any(|own| own == id))
            {
                self.pending.nodes.insert(node.id.clone());
            }
        }
    }

    pub(super) fn allocate_nodes(&mut self, pass: &mut Pass) -> Result<(), Error> {
        for id in std::mem::take(&mut self.pending.nodes) {
            let was_reported = self.reported_nodes.remove(&id);
            let state = pass.state();
            let Some(node) = state.nodes.get(&id) else {
                continue;
            };
            let mut needed = needed_networks(state, node);
            let is_needed = |attachment: &pb::NetworkAttachment| {
                let network = attachment.network.as_ref();
                network.is_some_and(|network| needed.remove(network.id.as_str()).is_some())
            };
            let kept: Vec<bool> = node.attachments.iter().map(is_needed).collect();
            // As for most new tasks.
            if needed.is_empty() && !kept.contains(&false) {
                continue;
            }
            let mut new = node.as_ref().clone();
            let mut kept = kept.into_iter();
            new.attachments.retain(|_| kept.next().unwrap_or_default());
            let holder: Holder = (Kind::Node, id.clone());
            for network in needed.into_values() {
                let addresses = if new.encoded_len() + network.encoded_len() > pass.tx.max_entry() {
                    Err("the node has too many networks to be stored with another one".to_owned())
                } else {
                    let wanted = self.claim_high_addresses(&holder, network);
                    self.networks
                        .allocate_addresses(&holder, &network.id, &wanted)
                };
                match addresses {
                    Ok(addresses) => new.attachments.push(pb::NetworkAttachment {
                        network: Some(Shared(network.clone())),
                        addresses,
                        ..Default::default()
                    }),
                    Err(reason) if is_waiting_for_plugin(&reason) => {
                        self.failed.nodes.insert(id.clone());
                    }
                    Err(reason) => {
                        if !was_reported {
                            tracing::warn!(
                                node = id,
                                network = network.id,
                                reason,
                                "failed to allocate an address for a node"
                            );
                        }
                        self.reported_nodes.insert(id.clone());
                        self.failed.nodes.insert(id.clone());
                    }
                }
            }
            let used = attachment_addresses(&new.attachments);
            self.networks.set_used(holder, used);
            if new != **node {
                pass.update(new)?;
            }
        }
        Ok(())
    }

    /// Keeps a node out of the way on a network that was meant for one engine, where containers may ask for any address. They mostly
    /// ask for those at the ends of a subnet, so the search goes down from 15/16 of it.
    fn claim_high_addresses(&mut self, holder: &Holder, network: &pb::Network) -> Vec<IpAddr> {
        let mut claimed: Vec<IpAddr> = Vec::new();
        let annotations = network
            .spec
            .as_ref()
            .and_then(|spec| spec.annotations.as_ref());
        if !annotations.is_some_and(|a| a.labels.contains_key(REQUESTED_DRIVER_LABEL))
            || network.ipam_plugin().is_some()
        {
            return claimed;
        }
        for config in network.ipam.iter().flat_map(|ipam| &ipam.configs) {
            let Ok(subnet) = config.subnet.parse::<IpNet>() else {
                continue;
            };
            let v6 = subnet.addr().is_ipv6();
            if !config.range.is_empty() || claimed.iter().any(|address| address.is_ipv6() == v6) {
                continue;
            }
            let size = 1 << (subnet.max_prefix_len() - subnet.prefix_len()).min(16);
            let mut candidates = subnet.hosts().rev().skip(size / 16).take(size);
            claimed.extend(candidates.find(|address| {
                self.networks
                    .allocate_address(holder, &network.id, v6, Some(*address))
                    .is_ok()
            }));
        }
        claimed
    }
}

fn network_ids(attachments: &[pb::NetworkAttachment]) -> impl Iterator<Item = &str> {
    attachments
        .iter()
        .filter_map(|attachment| Some(attachment.network.as_ref()?.id.as_str()))
}

fn needed_networks<'a>(
    state: &'a State,
    node: &pb::Node,
) -> BTreeMap<&'a str, &'a Arc<pb::Network>> {
    let attached = state
        .node_tasks(&node.id)
        .filter(|task| !task.ended())
        .flat_map(|task| network_ids(&task.networks))
        .filter_map(|id| state.networks.get(id));
    let ingress = state
        .networks
        .values()
        .filter(|network| network.is_ingress());
    attached
        .chain(ingress)
        .filter(|network| {
            network.is_allocated() && network.driver() == "overlay" && node.supports(network)
        })
        .map(|network| (network.id.as_str(), network))
        .collect()
}
