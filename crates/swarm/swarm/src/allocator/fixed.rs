//! Fixed addresses of a service's tasks, which the user sets as driver options of a network:
//!
//! ```text
//!   --network name=app,driver-opt=pontoon.ip=10.0.9.20               the only task gets 10.0.9.20
//!   --network name=app,driver-opt=pontoon.ip=10.0.9.20-10.0.9.29     the task in slot n gets the n-th address, of ten
//!   --network name=app,driver-opt=pontoon.ip6=fd00::20               the same for IPv6
//! ```
//!
//! The service reserves all these addresses, so that nobody else gets one. A task and its successor share theirs: the successor
//! starts when the other one has stopped, or at once if its node is down.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::{IpAddrRange, Ipv4AddrRange, Ipv6AddrRange};
use raft_store::{Kind, State};
use swarm_wire::pb;
use swarm_wire::pb::TaskState;

use super::subnets::{Networks, UsedAddress};
use crate::ext::{NodeExt, ServiceExt, TaskExt, task_name};

/// Prefix of the options that Pontoon adds to those of network drivers.
const PREFIX: &str = "pontoon.";

/// Maximum number of addresses in a range.
const MAX_ADDRESSES: usize = 4096;

/// The addresses of one family that are fixed on one network. Slot 1 gets the first.
pub struct Fixed<'a> {
    pub network: &'a str,
    pub option: &'static str,
    pub addresses: Vec<IpAddr>,
}

/// Reads the options of a service's networks. An unknown `pontoon.*` option or an invalid value is an error.
pub fn read(configs: &[pb::NetworkAttachmentConfig]) -> Result<Vec<Fixed<'_>>, String> {
    let mut all = Vec::new();
    for config in configs {
        for (key, value) in &config.driver_attachment_opts {
            let Some(name) = key.strip_prefix(PREFIX) else {
                continue;
            };
            let (option, v6) = match name {
                "ip" => ("pontoon.ip", false),
                "ip6" => ("pontoon.ip6", true),
                _ => {
                    return Err(format!(
                        "unknown driver option {key}: want pontoon.ip or pontoon.ip6"
                    ));
                }
            };
            let range = range(value, v6).ok_or_else(|| {
                let family = if v6 { "IPv6" } else { "IPv4" };
                format!("invalid driver option {option}={value}: want an {family} address or a range FIRST-LAST")
            })?;
            let addresses: Vec<_> = range.take(MAX_ADDRESSES + 1).collect();
            if addresses.len() > MAX_ADDRESSES {
                return Err(format!(
                    "invalid driver option {option}={value}: more than {MAX_ADDRESSES} addresses"
                ));
            }
            all.push(Fixed {
                network: &config.target,
                option,
                addresses,
            });
        }
    }
    Ok(all)
}

fn range(text: &str, v6: bool) -> Option<IpAddrRange> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse().ok()?, last.parse().ok()?) {
        (IpAddr::V4(first), IpAddr::V4(last)) if !v6 && first <= last => {
            Some(Ipv4AddrRange::new(first, last).into())
        }
        (IpAddr::V6(first), IpAddr::V6(last)) if v6 && first <= last => {
            Some(Ipv6AddrRange::new(first, last).into())
        }
        _ => None,
    }
}

/// Returns the addresses that a service reserves for its tasks.
pub fn reserved(service: &impl ServiceExt) -> BTreeSet<UsedAddress> {
    let all = read(service.networks()).unwrap_or_default();
    let addresses = all.iter().flat_map(|fixed| {
        let addresses = fixed.addresses.iter();
        addresses.map(|address| (fixed.network.to_owned(), *address))
    });
    addresses.collect()
}

/// Returns the addresses that are fixed for the slot of a service's new task. Fails as long as somebody else uses one of them.
pub fn for_task(
    networks: &Networks,
    state: &State,
    task: &pb::Task,
    configs: &[pb::NetworkAttachmentConfig],
) -> Result<BTreeSet<UsedAddress>, String> {
    let mut addresses = BTreeSet::new();
    for fixed in read(configs)? {
        let index = usize::try_from(task.slot).unwrap_or(0).checked_sub(1);
        let address = index.and_then(|index| fixed.addresses.get(index));
        let address =
            address.ok_or_else(|| format!("{} has no address for this task", fixed.option))?;
        addresses.insert((fixed.network.to_owned(), *address));
    }
    for used in &addresses {
        let mut own_holders = 1; // the service
        for other in state.service_tasks(&task.service_id) {
            let holder = (Kind::Task, other.id.clone());
            if other.id == task.id || !networks.holds(&holder, used) {
                continue;
            }
            own_holders += 1;
            if !may_share(state, task, other) {
                return Err(format!(
                    "address {} is free once task {} has stopped",
                    used.1,
                    task_name(other)
                ));
            }
        }
        if networks.holders(used) > own_holders {
            return Err(format!("address {} is in use", used.1));
        }
    }
    Ok(addresses)
}

/// Whether a new task may already get the address of another one: either it will not start before the other one has stopped, or
/// that one is on a node that is down.
fn may_share(state: &State, new: &pb::Task, old: &pb::Task) -> bool {
    let starts_later = new.desired_state() == TaskState::Ready && new.slot == old.slot;
    let node = state.nodes.get(&old.node_id);
    let is_forfeited = node.is_some_and(|node| node.forfeits_addresses(old));
    !old.should_run() && (starts_later || is_forfeited)
}
