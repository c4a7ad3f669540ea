//! Keeps overlay traffic from crossing public addresses in the clear.
//!
//! Outside the tunnel, two nodes may exchange packets only if both have private addresses. A node that would break this rule waits:
//! it gets no gossip keys, and so no peers, and no task with an overlay network. The leading manager then switches the tunnel on.
//!
//! So the nodes that do not wait either are all private, or are a single node. Comparing a new node with one of them is enough.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::Ipv4Net;
use raft_store::{Error, State, Tx};
use swarm_wire::pb;

use super::directory::name;
use crate::ext::NodeExt as _;
use crate::labels::{
    ENCRYPTION, IPV6_CLIENTS, KEPT_SWITCH, Phase, Report, SWITCH, Switch, TUNNEL, WAIT_REASON,
};

pub const OPT_OUT: &str = "To send in the clear, run `pontoon swarm encryption off` on a manager";
/// The ranges of carrier-grade NAT and of benchmarks, which VPNs and labs use.
const SHARED_RANGES: [Ipv4Net; 2] = [
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];
/// How many nodes of Docker a reason names.
const MAX_NAMED: usize = 3;

pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            v4.is_private()
                || v4.is_link_local()
                || v4.is_loopback()
                || SHARED_RANGES.iter().any(|range| range.contains(&v4))
        }
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local() || v6.is_loopback(),
    }
}

/// Returns the address of a node's overlay packets. Docker's nodes report none, so that of their session counts.
fn address(node: &pb::Node) -> Option<IpAddr> {
    node.description.as_ref()?;
    if let Some(report) = Report::of(node) {
        return Some(report.data_path);
    }
    let seen: IpAddr = node.status.as_ref()?.addr.parse().ok()?;
    (!seen.is_unspecified()).then_some(seen)
}

/// Returns the setting of `pontoon swarm encryption`.
pub fn is_on(state: &State) -> bool {
    let mut clusters = state.clusters.values();
    clusters.any(|cluster| ENCRYPTION.get(&cluster.spec) == Some(true))
}

/// Returns a public address from which a node exchanges overlay packets with others.
pub fn public_address(state: &State) -> Option<IpAddr> {
    let addresses = Vec::from_iter(state.nodes.values().filter_map(|node| address(node)));
    if addresses.len() < 2 {
        return None;
    }
    addresses.into_iter().find(|own| !is_private(*own))
}

pub fn is_waiting(node: &pb::Node) -> bool {
    WAIT_REASON.is_set(&node.description)
}

/// Returns the public address because of which the node `id` would have to wait with the address `own`.
pub(crate) fn blocking_address(state: &State, id: &str, own: IpAddr) -> Option<IpAddr> {
    if !is_on(state) || Switch::of(state).phase == Phase::On {
        return None;
    }
    let nodes = state.nodes.values();
    let mut others = nodes.filter(|other| other.id != id && !is_waiting(other));
    let other = others.find_map(|other| address(other))?;
    [own, other].into_iter().find(|ip| !is_private(*ip))
}

fn docker_nodes(state: &State) -> impl Iterator<Item = &Arc<pb::Node>> {
    let nodes = state.nodes.values();
    nodes.filter(|node| node.description.is_some() && Report::of(node).is_none())
}

fn reason(state: &State, public: IpAddr) -> String {
    let of_docker = Vec::from_iter(docker_nodes(state).take(MAX_NAMED).map(|node| name(node)));
    let Switch { port, tcp_port, .. } = Switch::of(state);
    let remedy = if of_docker.is_empty() {
        format!(
            "Open {port}/udp and {tcp_port}/tcp between the nodes; `pontoon swarm encryption on` names those that fail"
        )
    } else {
        format!("Move {} from Docker to Pontoon", of_docker.join(", "))
    };
    format!(
        "overlay traffic with the public address {public} waits for encryption. {remedy}. {OPT_OUT}"
    )
}

/// Notes in a node's description whether it waits, in place of what the node claims.
pub(crate) fn set_wait_label(state: &State, node: &mut pb::Node) {
    let public = address(node).and_then(|own| blocking_address(state, &node.id, own));
    match public {
        Some(public) => WAIT_REASON.set(&mut node.description, &reason(state, public)),
        None => WAIT_REASON.remove(&mut node.description),
    }
}

/// Keeps tasks away from a node until it reports that its tunnel works.
pub(super) fn hold_until_started(state: &State, description: &mut Option<pb::NodeDescription>) {
    if Switch::of(state).phase == Phase::On
        && let Some(mut report) = TUNNEL.get(description)
        && report.is_starting
    {
        report
            .problem
            .get_or_insert_with(|| "the tunnel is starting".into());
        TUNNEL.set(description, &report);
    }
}

/// Marks all nodes again, after a change of the setting, the switch or the members.
pub(crate) fn update_wait_labels(tx: &mut Tx) -> Result<(), Error> {
    let mut nodes = Vec::from_iter(tx.state().nodes.values().cloned());
    // Public nodes come first, so that a private LAN goes on working beside them.
    nodes.sort_by_cached_key(|node| (is_waiting(node), address(node).is_some_and(is_private)));
    for stored in nodes {
        let mut node = pb::Node::clone(&stored);
        set_wait_label(tx.state(), &mut node);
        if is_waiting(&stored) && !is_waiting(&node) {
            hold_until_started(tx.state(), &mut node.description);
        }
        if node != *stored {
            tx.update(node)?;
        }
    }
    Ok(())
}

/// Gives a swarm from before this setting its value. It stays off where encryption could cut a working site off, and if Docker has
/// formed the swarm.
pub(crate) fn set_initial_setting(tx: &mut Tx) -> Result<(), Error> {
    let state = tx.state().clone();
    for cluster in state.clusters.values() {
        if ENCRYPTION.is_set(&cluster.spec) {
            continue;
        }
        // Pontoon's `swarm init` sets this label, and Docker's does not.
        let is_ours = IPV6_CLIENTS.is_set(&cluster.spec) && docker_nodes(&state).next().is_none();
        let is_exposed = Switch::of(&state).phase != Phase::On && public_address(&state).is_some();
        let mut cluster = pb::Cluster::clone(cluster);
        ENCRYPTION.set(&mut cluster, &(is_ours && !is_exposed));
        tx.update(cluster)?;
    }
    update_wait_labels(tx)
}

/// Returns the switch that the leading manager has to turn on: for a node that waits, or for one that has stayed in the tunnel while
/// the managers were restored from an older backup.
pub fn wanted_switch(state: &State) -> Option<Switch> {
    let present = Switch::of(state);
    if present.phase == Phase::On {
        return None;
    }
    let ready = || {
        state
            .nodes
            .values()
            .filter(|node| node.state() == pb::node_status::State::Ready)
    };
    let Some(kept) = ready().find_map(|node| KEPT_SWITCH.get(&node.description)) else {
        return ready().any(|node| is_waiting(node)).then_some(present);
    };
    let has_ports = state
        .clusters
        .values()
        .any(|cluster| SWITCH.is_set(&cluster.spec));
    Some(if has_ports { present } else { kept })
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    /// Returns a swarm from before the setting, with a node at each address.
    fn older_swarm(addresses: &[&str], is_ours: bool) -> Tx {
        let mut tx = Tx::new(State::default(), SystemTime::UNIX_EPOCH);
        let mut cluster = pb::Cluster {
            id: "cluster".into(),
            spec: Some(pb::ClusterSpec::default()),
            ..Default::default()
        };
        if is_ours {
            IPV6_CLIENTS.set(&mut cluster, &true);
        }
        tx.create(cluster).unwrap();
        for address in addresses {
            tx.create(node_at(address)).unwrap();
        }
        tx
    }

    fn node_at(address: &str) -> pb::Node {
        let mut node = pb::Node {
            id: address.into(),
            description: Some(pb::NodeDescription::default()),
            ..Default::default()
        };
        let report = Report {
            key: [0; 32],
            advertise: address.parse().unwrap(),
            data_path: address.parse().unwrap(),
            problem: None,
            is_starting: false,
            public: Vec::new(),
            boot: None,
        };
        TUNNEL.set(&mut node.description, &report);
        node
    }

    #[test]
    fn an_upgrade_encrypts_only_where_no_working_node_is_cut_off() {
        for (addresses, is_ours, expected) in [
            (&["10.0.0.1", "10.0.0.2"][..], true, true),
            (&["192.0.2.1"], true, true),
            (&["192.0.2.1", "10.0.0.2"], true, false),
            (&["10.0.0.1", "10.0.0.2"], false, false),
        ] {
            let mut tx = older_swarm(addresses, is_ours);
            set_initial_setting(&mut tx).unwrap();
            assert_eq!(is_on(tx.state()), expected, "{addresses:?}");
            assert!(!tx.state().nodes.values().any(|node| is_waiting(node)));
        }
    }

    #[test]
    fn a_public_node_waits_and_the_private_ones_go_on() {
        let mut tx = older_swarm(&["10.0.0.1", "10.0.0.2"], true);
        set_initial_setting(&mut tx).unwrap();
        tx.create(node_at("192.0.2.1")).unwrap();
        update_wait_labels(&mut tx).unwrap();
        let waiting = tx.state().nodes.values().filter(|node| is_waiting(node));
        assert_eq!(Vec::from_iter(waiting.map(|node| &node.id)), ["192.0.2.1"]);
    }

    #[test]
    fn private_ranges_end_where_their_rfcs_say() {
        let private = "10.0.0.1 172.31.255.255 192.168.0.1 100.64.0.0 100.127.255.255 198.18.0.0 \
            198.19.255.255 169.254.1.1 127.0.0.1 fc00::1 fdff::1 fe80::1 ::ffff:10.0.0.1";
        let public = "172.32.0.0 100.63.255.255 100.128.0.0 198.17.255.255 198.20.0.0 192.0.2.1 \
            2001:db8::1 fe00::1 ::ffff:192.0.2.1";
        for (addresses, expected) in [(private, true), (public, false)] {
            for text in addresses.split_whitespace() {
                assert_eq!(is_private(text.parse().unwrap()), expected, "{text}");
            }
        }
    }
}
