//! The leader's checks of changes to the switch, to nodes and to their sessions. An error is the
//! text for the user.

use std::collections::BTreeMap;

use raft_store::{State, Tx};
use swarm_wire::pb;

use super::directory::{RELAY_LABEL, name, relay_label};
use super::numbers;
use super::report::Report;
use super::switch::{self, Phase, Switch};

pub(crate) const NEEDS_TUNNEL: &str = "this swarm encrypts all traffic between its nodes \
    (`pontoon swarm anywhere`), which Docker and earlier releases of Pontoon cannot do: install the \
    managers' release of Pontoon on this node";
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
        "these nodes run Docker or an earlier release of Pontoon: {}. Upgrade them, or remove them \
         with `docker node rm`",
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
    let wanted = Switch::read(spec).transpose();
    let wanted = wanted.map_err(|error| format!("invalid label {}: {error}", switch::LABEL))?;
    let former = stored.spec.as_ref().and_then(|s| s.annotations.as_ref());
    let labels = &mut spec.annotations.get_or_insert_default().labels;
    for label in [switch::LABEL, numbers::LABEL] {
        match former.and_then(|former| former.labels.get(label)) {
            Some(value) => labels.insert(label.to_owned(), value.clone()),
            None => labels.remove(label),
        };
    }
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
    wanted.write(spec);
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
        let report = description.as_ref().and_then(Report::read);
        let key = report.ok_or(NEEDS_TUNNEL)?.key;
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
