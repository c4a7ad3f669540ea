//! The leader's checks of changes to the switch, to nodes and to their sessions. An error is the
//! text for the user.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::UNIX_EPOCH;

use raft_store::{State, Tx};
use swarm_wire::pb;

use super::directory::{PUBLIC_LABEL, RELAY_LABEL, name, relay_label};
use super::{encryption, numbers, switch};
use crate::ext::NodeExt as _;
use crate::labels::{LAST_OFF, Labelled as _, Phase, Report, SWITCH, Switch, TUNNEL};

pub(crate) const NEEDS_TUNNEL: &str = "this swarm encrypts the traffic between its nodes, which \
    Docker cannot do: install the managers' release of Pontoon on this node. To send in the clear, \
    run `pontoon swarm encryption off` and `pontoon swarm anywhere off` on a manager";
pub(crate) const MANAGERS_NEED: &str = "managers must reach each other directly, also with \
    `pontoon swarm anywhere`. Let the node be a worker, or forward 2377/tcp and the tunnel's ports \
    to it and join with its public address as --advertise-addr";

/// Checks that every node can run the tunnel. One that has never had a session is checked at its
/// first.
pub fn check_members(state: &State) -> Result<(), String> {
    let mut unable = Vec::new();
    let mut owners = BTreeMap::new();
    for node in state.nodes.values().filter(|n| n.description.is_some()) {
        let Some(report) = Report::of(node) else {
            unable.push(name(node));
            continue;
        };
        if let Some(owner) = owners.insert(report.key, node) {
            return Err(same_key(node, owner));
        }
    }
    if unable.is_empty() {
        return Ok(());
    }
    unable.sort();
    Err(format!(
        "these nodes run Docker: {}. Move them to Pontoon, or remove them with `docker node rm`",
        unable.join(", ")
    ))
}

fn same_key(node: &pb::Node, owner: &pb::Node) -> String {
    format!(
        "nodes {} and {} have the same tunnel key: let one of them leave the swarm, remove it, and \
         join it again",
        name(node),
        name(owner)
    )
}

/// Prepares the cluster's next spec. One that does not mention the switch keeps it.
pub(crate) fn update_cluster(
    tx: &mut Tx,
    stored: &pb::Cluster,
    spec: &mut pb::ClusterSpec,
) -> Result<(), String> {
    let wanted = SWITCH.get(spec);
    if wanted.is_none() && SWITCH.is_set(spec) {
        return Err(format!("invalid label {}", SWITCH.name));
    }
    crate::labels::carry_over(stored, spec);
    let present = Switch::of(tx.state());
    let Some(wanted) = wanted.filter(|wanted| *wanted != present) else {
        return Ok(());
    };
    if let (Phase::Off, Phase::On) | (Phase::On, Phase::Off) = (present.phase, wanted.phase) {
        return Err("the switch has to pass through standby".into());
    }
    if present.is_off() && !wanted.is_off() {
        check_members(tx.state())?;
        numbers::assign_all(tx).map_err(|error| error.to_string())?;
    }
    if present.phase == Phase::On && wanted.phase != Phase::On {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        LAST_OFF.set(spec, &now.max(switch::last_off(tx.state()) + 1));
    }
    Ok(())
}

/// Checks the label for relays, and that the other managers can reach a node that is promoted.
pub(crate) fn check_node_spec(
    state: &State,
    node: &pb::Node,
    spec: &pb::NodeSpec,
) -> Result<(), String> {
    if let Some(value) = relay_label(spec)
        && node.spec.as_ref().and_then(relay_label) != Some(value)
        && value.parse::<bool>().is_err()
    {
        return Err(format!(
            "invalid label {RELAY_LABEL}={value:?}: want true or false"
        ));
    }
    if let Some(value) = spec.labels().and_then(|labels| labels.get(PUBLIC_LABEL))
        && !value
            .parse::<IpAddr>()
            .is_ok_and(|ip| !ip.is_unspecified() && !ip.is_loopback())
    {
        return Err(format!(
            "invalid label {PUBLIC_LABEL}={value:?}: want a public IP address"
        ));
    }
    if spec.desired_role() == pb::NodeRole::Manager
        && !Switch::of(state).is_off()
        && let Some(report) = Report::of(node)
        && let Some(seen) = report.nat_address(node)
    {
        return Err(format!(
            "node {} is behind NAT (it advertises {}, but is seen at {seen}): {MANAGERS_NEED}",
            name(node),
            report.advertise
        ));
    }
    Ok(())
}

/// Checks the description with which a node opens a session. Puts the node's number into it, in
/// place of any that the node claims.
pub(crate) fn admit(
    state: &State,
    node: &pb::Node,
    description: Option<&pb::NodeDescription>,
) -> Result<Option<pb::NodeDescription>, String> {
    let mut description = description.or(node.description.as_ref()).cloned();
    let mut number = numbers::of(node);
    if !Switch::of(state).is_off() {
        let key = TUNNEL.get(&description).ok_or(NEEDS_TUNNEL)?.key;
        // A node that joins learns of the tunnel only in this session.
        encryption::hold_until_started(state, &mut description);
        let has_key = |node: &pb::Node| Report::of(node).is_some_and(|report| report.key == key);
        if !has_key(node)
            && let Some(owner) = state.nodes.values().find(|other| has_key(other))
        {
            return Err(same_key(node, owner));
        }
        if number.is_none() {
            let free = numbers::free(state).next();
            number = Some(free.ok_or("the tunnel has no address left: remove some nodes")?);
        }
    }
    if let Some(description) = &mut description {
        numbers::set(description, number);
    }
    Ok(description)
}

/// Refuses a host that has the certificate of a node that runs elsewhere. A node that has only rebooted with
/// another name or address is refused too, until it counts as down or its former session has missed a heartbeat.
pub(crate) fn check_clone(
    node: &pb::Node,
    request: &pb::SessionRequest,
    from: IpAddr,
) -> Result<(), String> {
    // The store may be a backup from before the node's last boot. A refused clone has never had a session.
    if node.state() == pb::node_status::State::Unknown && !request.session_id.is_empty() {
        return Ok(());
    }
    let host = |description: &pb::NodeDescription| {
        let report = TUNNEL.get(description)?;
        Some((
            report.boot?,
            (description.hostname.clone(), report.advertise),
        ))
    };
    if let Some((boot, place)) = request.description.as_ref().and_then(host)
        && let Some((known_boot, known_place)) = node.description.as_ref().and_then(host)
        && let Some(status) = &node.status
        && node.state() != pb::node_status::State::Down
        && boot != known_boot
        // The leader itself may have been restored on another server.
        && Some(boot) != Report::own_boot()
        && (place != known_place || status.addr != from.to_string())
    {
        return Err(format!(
            "the host {} at {} has the same node id, and is up. If this host is its clone, run `docker swarm leave --force` here, and join again",
            name(node),
            status.addr
        ));
    }
    Ok(())
}
