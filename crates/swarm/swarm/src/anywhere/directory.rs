//! The members of the tunnel, and the difference between two lists of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use raft_store::{Objects, State};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use swarm_wire::pb;

use super::numbers;
use super::switch;
use crate::labels::{Labelled as _, Phase, Report, Switch, hex_key};

/// The node label that says whether a node relays: `true` or `false`. Without it, those nodes relay
/// that are not behind NAT.
pub const RELAY_LABEL: &str = "pontoon.relay";
/// The node label with a public address that a manager cannot see itself, as behind a cloud's NAT.
pub(super) const PUBLIC_LABEL: &str = "pontoon.public-addr";
const MAX_NAME: usize = 64;
/// The most public addresses of a manager.
pub const MAX_PUBLIC: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    pub switch: Switch,
    /// All nodes by id, also those that are down. It is empty while the switch is off.
    pub members: BTreeMap<String, Member>,
    /// When a command has last ended the phase On.
    #[serde(default, skip_serializing_if = "is_never")]
    pub(crate) last_off: u64,
    /// On a node: it stays in the phase On although the managers have another, which no command has asked for.
    #[serde(skip)]
    pub is_kept_on: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub number: u16,
    /// The public X25519 key.
    #[serde(with = "hex_key")]
    pub key: [u8; 32],
    /// Addresses at which its tunnel may answer, the data path's first. Nodes at two sites
    /// can have the same private one.
    pub endpoints: Vec<IpAddr>,
    pub manager: bool,
    pub relay: bool,
    pub behind_nat: bool,
}

/// The JSON in a session's message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Difference {
    switch: Switch,
    last_off: u64,
    /// Whether `members` replaces all that the node knows.
    complete: bool,
    /// A removed member is `None`.
    members: BTreeMap<String, Option<Member>>,
}

/// The digest covers the JSON, so every release has to leave out the same fields.
fn is_never(time: &u64) -> bool {
    *time == 0
}

impl Directory {
    pub fn of(state: &State) -> Self {
        let switch = Switch::of(state);
        let mut members = BTreeMap::new();
        if !switch.is_off() {
            let nodes = state.nodes.values();
            members.extend(nodes.filter_map(|node| Some((node.id.clone(), Member::of(node)?))));
        }
        Self {
            switch,
            members,
            last_off: switch::last_off(state),
            is_kept_on: false,
        }
    }

    /// Reads only the nodes that have changed. Most changes are of a node's state or networks.
    pub(crate) fn has_same_members(old: &Objects<pb::Node>, new: &Objects<pb::Node>) -> bool {
        let is_same = |(old, new): (&Arc<pb::Node>, &Arc<pb::Node>)| {
            Arc::ptr_eq(old, new) || (old.id == new.id && Member::of(old) == Member::of(new))
        };
        old.len() == new.len() && old.values().zip(new.values()).all(is_same)
    }

    pub(crate) fn digest(&self) -> Vec<u8> {
        Sha256::digest(serde_json::to_vec(self).unwrap_or_default()).to_vec()
    }

    /// Returns the encoded [`Difference`] for a node that has `known`.
    pub(crate) fn since(&self, known: Option<&Self>) -> Vec<u8> {
        let mut members = BTreeMap::new();
        for (id, member) in &self.members {
            if known.and_then(|known| known.members.get(id)) != Some(member) {
                members.insert(id.clone(), Some(member.clone()));
            }
        }
        for id in known.iter().flat_map(|known| known.members.keys()) {
            if !self.members.contains_key(id) {
                members.insert(id.clone(), None);
            }
        }
        let difference = Difference {
            switch: self.switch,
            last_off: self.last_off,
            complete: known.is_none(),
            members,
        };
        serde_json::to_vec(&difference).unwrap_or_default()
    }

    pub(crate) fn apply(&mut self, difference: Difference) {
        // The managers may have been restored from a backup that is older than the switch.
        let is_commanded = difference.last_off > self.last_off;
        self.is_kept_on =
            self.switch.phase == Phase::On && difference.switch.phase != Phase::On && !is_commanded;
        if !self.is_kept_on {
            self.switch = difference.switch;
            self.last_off = self.last_off.max(difference.last_off);
        } else if difference.switch.is_off() {
            return;
        } else {
            self.switch = difference.switch.in_phase(Phase::On);
        }
        if difference.complete {
            self.members.clear();
        }
        for (id, member) in difference.members {
            match member {
                Some(member) => self.members.insert(id, member),
                None => self.members.remove(&id),
            };
        }
    }
}

impl Member {
    fn of(node: &pb::Node) -> Option<Self> {
        let report = Report::of(node)?;
        let nat = report.nat_address(node);
        let label = node.spec.as_ref().and_then(relay_label);
        let chosen = label.and_then(|label| label.parse().ok());
        let relay = chosen.unwrap_or(nat.is_none());
        let mut endpoints = vec![report.data_path, report.advertise];
        if relay {
            // Its router forwards the ports. Other routers' addresses change too often to list.
            endpoints.extend(nat);
        }
        if node.role() == pb::NodeRole::Manager {
            let named = node
                .spec
                .labels()
                .and_then(|labels| labels.get(PUBLIC_LABEL)?.parse::<IpAddr>().ok());
            endpoints.extend(named.iter().chain(&report.public).take(MAX_PUBLIC));
        }
        endpoints.dedup();
        endpoints.retain(|ip| !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast());
        Some(Self {
            name: name(node),
            number: numbers::of(node)?,
            key: report.key,
            endpoints,
            manager: node.role() == pb::NodeRole::Manager,
            relay,
            behind_nat: nat.is_some(),
        })
    }

    /// Returns its address in the tunnel.
    pub fn address(&self) -> Ipv4Addr {
        let [high, low] = self.number.to_be_bytes();
        Ipv4Addr::new(240, 67, high, low)
    }
}

pub(super) fn relay_label(spec: &pb::NodeSpec) -> Option<&String> {
    spec.annotations.as_ref()?.labels.get(RELAY_LABEL)
}

/// Returns the host's name, which the node chooses, in a form that is safe to print.
pub(super) fn name(node: &pb::Node) -> String {
    let name = node.description.as_ref().map(|d| &d.hostname);
    let name = name.filter(|name| !name.is_empty()).unwrap_or(&node.id);
    name.escape_debug().take(MAX_NAME).collect()
}
