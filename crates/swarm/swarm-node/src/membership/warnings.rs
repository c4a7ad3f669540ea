//! The warnings of `docker info` about the nodes' own networks. Each has a sentence with the cause,
//! and then the remedy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use raft_store::State;
use swarm::anywhere::{Phase, Report, Switch, encryption};

use crate::node::{MAX_NAMED, Member};

pub fn warnings(member: &Member) -> Vec<String> {
    let mut warnings = Vec::from_iter(
        missing_address(member)
            .or_else(|| nat(member))
            .or_else(|| member.closed_port_warning()),
    );
    if let Some(manager) = member.manager.get() {
        let view = manager.view();
        warnings.extend(overlaps(member, &view));
        warnings.extend(unencrypted(&view));
        let cut_off = view.nodes.values().filter_map(|node| {
            let problem = Report::problem_of(node)?;
            Some(format!(
                "WARNING: on node {}, {problem}",
                node.description.as_ref()?.hostname.escape_debug()
            ))
        });
        warnings.extend(cut_off.take(MAX_NAMED));
    } else if member.identity.is_manager() {
        warnings.push("WARNING: this node was promoted, but has not joined the managers yet. If that lasts, check that they and this node reach each other at their advertised addresses, or demote it".into());
    } else if let Some(problem) = member.tunnel_problem()
        && member.agent.status().borrow().connected
    {
        warnings.push(format!("WARNING: {problem}"));
    }
    warnings
}

fn unencrypted(state: &State) -> Option<String> {
    if encryption::is_on(state) || Switch::of(state).phase == Phase::On {
        return None;
    }
    let public = encryption::public_address(state)?;
    let Switch { port, tcp_port, .. } = Switch::of(state);
    Some(format!(
        "WARNING: overlay traffic crosses the public address {public} unencrypted, because the swarm's \
         encryption is off. Open {port}/udp and {tcp_port}/tcp between the nodes, and run `pontoon swarm encryption on`"
    ))
}

fn missing_address(member: &Member) -> Option<String> {
    let (address, interface) = member.missing_address()?;
    let interface = interface.unwrap_or("its interface");
    Some(format!(
        "WARNING: this node waits for its address {address}, and its containers reach no other \
         node. Bring {interface} up, or join the swarm again with another --advertise-addr. On the \
         only manager without --swarm-store, use `docker swarm init --force-new-cluster --advertise-addr`"
    ))
}

/// Compares the address that the managers see with those that this node has or advertises.
fn nat(member: &Member) -> Option<String> {
    if member.context.anywhere.is_on() {
        return None;
    }
    let status = member.agent.status().borrow().clone();
    let seen: IpAddr = status.node?.status?.addr.parse().ok()?;
    let advertised = member.addresses.advertise.ip();
    let is_known = seen.is_unspecified()
        || [advertised, member.addresses.data_path].contains(&seen)
        || netstate::has_address(seen);
    // The leader records the address that a manager advertises, not the one that it sees.
    if is_known || !status.connected || member.manager.get().is_some() {
        return None;
    }
    // The managers see the path of the session. The tunnels may take a VPN instead.
    let source = crate::addresses::source_address(&status.managers.first()?.addr).ok()?;
    if source != member.addresses.data_path {
        return None;
    }
    Some(format!(
        "WARNING: this node advertises {advertised}, but the managers see it at {seen}: behind NAT, \
         other nodes do not reach its containers. Run `pontoon swarm anywhere on` on a manager. \
         Or forward 7946/tcp, 7946/udp and the data path port (4789/udp by default) to this node \
         and join again with --advertise-addr {seen}, or connect the nodes by a VPN"
    ))
}

/// Names one node for each subnet of an overlay network that overlaps the nodes' own networks.
fn overlaps(member: &Member, state: &State) -> Vec<String> {
    let mut hosts = vec![(
        "this host".to_owned(),
        member.context.networks.host_networks(),
    )];
    let mut seen = BTreeSet::new();
    for node in state
        .nodes
        .values()
        .filter(|node| node.id != member.identity.node_id)
    {
        let name = node.description.as_ref().map_or(&node.id, |d| &d.hostname);
        let mut own = swarm::host_networks(node);
        // Most nodes have the same networks.
        own.retain(|network| seen.insert(*network));
        hosts.push((format!("node {}", name.escape_debug()), own));
    }
    let mut warnings = Vec::new();
    for network in state.networks.values() {
        if network
            .driver_state
            .as_ref()
            .is_none_or(|driver| driver.name != "overlay")
        {
            continue;
        }
        let annotations = network.spec.as_ref().and_then(|s| s.annotations.as_ref());
        let name = annotations.map_or(&network.id, |a| &a.name);
        let configs = network.ipam.iter().flat_map(|ipam| &ipam.configs);
        for subnet in configs.filter_map(|config| config.subnet.parse().ok()) {
            let found = hosts
                .iter()
                .find_map(|(host, own)| cnm::overlap_warning(name, subnet, host, own));
            warnings.extend(found);
        }
    }
    warnings
}
