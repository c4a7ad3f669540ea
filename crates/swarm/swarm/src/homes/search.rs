//! Finds data that no task is known to use when a service is deployed: that of Compose, or what was moved by hand.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raft_store::{Error, State};
use serde::{Deserialize, Serialize};
use swarm_wire::pb;

use super::places::{self, Place};
use super::record::{self, Change, DataCopy, Kind, User, node_name};
use super::spec::{is_tied, node_filter, width, with_spec};
use crate::ext::ServiceExt as _;
use crate::pass::Pass;
use crate::records;

/// A deploy looks for the volumes of at most this many slots.
const MAX_SLOTS: u64 = 256;
/// Stands for the digest of a plugin's volume. One name is one volume to a plugin that several nodes have, as with Docker.
const SAME_VOLUME: &str = "plugin";

/// A node's answer about one volume or folder.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Finding {
    Missing,
    Empty,
    /// Small trees with the same content have the same digest.
    Data {
        digest: Option<String>,
    },
    Share,
    /// A volume on a disk of its own, which shows its content only while it is mounted.
    Device,
    /// A volume of a plugin, which may be the same one on all nodes that know it.
    Plugin,
}

impl Finding {
    fn may_have_data(&self) -> bool {
        matches!(self, Self::Data { .. } | Self::Device | Self::Plugin)
    }
}

/// A node leaves out what it could not examine.
pub type NodeFindings = BTreeMap<Place, Finding>;
pub type Findings = BTreeMap<String, NodeFindings>;

/// Lists the places of a service to ask the nodes for, and whether it writes to each. Recorded data can only have been moved while
/// its services were removed or scaled to 0. Otherwise its disk may just be absent.
pub fn sought_places(state: &State, spec: &pb::ServiceSpec) -> BTreeMap<Place, bool> {
    let mut sought = BTreeMap::<Place, bool>::new();
    let service = with_spec(spec);
    if !is_tied(spec) || !places::has_data(&places::task_of(&service, 1)) {
        return sought;
    }
    for slot in 1..=width(spec).unwrap_or(1).clamp(1, MAX_SLOTS) {
        for mount in places::local(&places::task_of(&service, slot)) {
            // A folder that no task writes to is the host's configuration.
            let is_provided = mount.is_read_only && mount.place.is_folder();
            if !mount.place.is_by_node() && !is_provided {
                *sought.entry(mount.place).or_default() |= !mount.is_read_only;
            }
        }
    }
    let runs = |user: &User| {
        let spec = user.service(state).and_then(|own| own.spec.as_ref());
        !user.is_job() && spec.is_some_and(|spec| width(spec) != Some(0))
    };
    sought.retain(|place, _| {
        let copies = record::copies(state, place);
        !copies.iter().flat_map(|(_, copy)| &copy.users).any(runs) && !is_on_all_nodes(state, place)
    });
    sought
}

/// Whether a global service writes to the place.
fn is_on_all_nodes(state: &State, place: &Place) -> bool {
    let specs = state.services.values().filter_map(|own| own.spec.as_ref());
    let global = specs.filter(|spec| width(spec).is_none());
    let mut mounts = global.flat_map(|spec| places::all_mounts(spec.task_spec()));
    mounts.any(|mount| !mount.readonly && Place::new(&mount.source) == *place)
}

/// Returns a warning if a node that could not be asked may have data of the service, which no other node has.
pub fn unasked_nodes(state: &State, spec: &pb::ServiceSpec, findings: &Findings) -> Option<String> {
    let mut unplaced = Vec::from_iter(sought_places(state, spec).into_keys());
    unplaced.retain(|place| record::copies(state, place).is_empty());
    let is_indexed = |node: &str| {
        let entries = records::read(state, &records::of_node(node));
        entries.is_some_and(|entries| !entries.contains_key(records::INCOMPLETE))
    };
    let is_known = |node: &str, place: &Place| {
        findings
            .get(node)
            .is_some_and(|own| own.contains_key(place))
            || !place.is_folder() && is_indexed(node)
    };
    let admits = node_filter(spec);
    let nodes = state.nodes.values().filter(|node| admits(node));
    let silent = nodes.filter(|node| unplaced.iter().any(|place| !is_known(&node.id, place)));
    let names = Vec::from_iter(silent.take(5).map(|node| node_name(state, &node.id)));
    (!names.is_empty()).then(|| {
        format!(
            "cannot ask {} for the service's volumes: if its data is there, give it a constraint for that node",
            names.join(", ")
        )
    })
}

/// Records what the nodes have of a service's places. Returns the changes, and warnings for the user.
pub fn adopt(
    state: &State,
    spec: &pb::ServiceSpec,
    findings: &Findings,
) -> Result<(Vec<Change>, Vec<String>), Error> {
    let mut warnings = Vec::new();
    let gainers = findings
        .iter()
        .filter(|(_, own)| own.values().any(Finding::may_have_data));
    let gainers = Vec::from_iter(gainers.map(|(node, _)| node.as_str()));
    let changes = record::draft(state, &gainers, |pass| {
        for (place, writes) in sought_places(state, spec) {
            let search = Search {
                state,
                spec,
                place,
                findings,
            };
            warnings.extend(search.adopt(pass, writes)?);
        }
        Ok(())
    })?;
    Ok((changes, warnings))
}

struct Search<'a> {
    state: &'a State,
    spec: &'a pb::ServiceSpec,
    place: Place,
    findings: &'a Findings,
}

impl<'a> Search<'a> {
    fn on(&self, node: &str) -> Option<&'a Finding> {
        self.findings.get(node)?.get(&self.place)
    }

    /// Lists the nodes with data that the records do not know, each with its digest. The index answers for a node that is absent.
    fn new_copies(&self) -> Vec<(&'a str, Option<&'a str>)> {
        let admits = node_filter(self.spec);
        let mut found = Vec::new();
        for node in self.state.nodes.values() {
            let index = records::read(self.state, &records::of_node(&node.id));
            let key = format!("volume/{}", self.place);
            let digest = match self.on(&node.id) {
                Some(Finding::Data { digest }) => digest.as_deref(),
                Some(Finding::Device) => None,
                Some(Finding::Plugin) => Some(SAME_VOLUME),
                None if index.is_some_and(|index| index.contains_key(&key)) => None,
                _ => continue,
            };
            let known = record::copy(self.state, &node.id, &self.place);
            // Only a mount can tell whether a plugin's volume is a share.
            let is_plugin = self.on(&node.id) == Some(&Finding::Plugin);
            // The same path on another host need not be the same data.
            let is_candidate = admits(node) || !self.place.is_folder() && !is_plugin;
            if is_candidate && known.is_none_or(|copy| copy.kind == Kind::Share && !is_plugin) {
                found.push((node.id.as_str(), digest));
            }
        }
        found.sort_by_key(|(id, _)| !self.state.nodes.get(id).is_some_and(|node| admits(node)));
        found
    }

    /// Counts the service's places that have data on a node.
    fn other_data_on(&self, node: &str) -> usize {
        let found = self.findings.get(node).into_iter().flatten();
        let found = found.filter(|(_, finding)| finding.may_have_data());
        let claims = record::claims_of(self.state, self.spec.name()).into_iter();
        found.count() + claims.filter(|(holder, ..)| *holder == node).count()
    }

    /// Returns a warning if recorded data is gone.
    fn adopt(&self, pass: &mut Pass, writes: bool) -> Result<Option<String>, Error> {
        let place = &self.place;
        let lacks = |node: &str, copy: &DataCopy| match self.on(node) {
            Some(Finding::Missing) => true,
            Some(Finding::Empty) => {
                place.is_folder() || copy.users.is_empty() || copy.kind == Kind::New
            }
            _ => false,
        };
        let mut recorded = record::copies(self.state, place);
        for (node, copy) in &recorded {
            let is_local = matches!(
                self.on(node),
                Some(Finding::Missing | Finding::Empty | Finding::Data { .. } | Finding::Device)
            );
            let is_removed = copy.is_abandoned()
                && matches!(self.on(node), Some(Finding::Missing | Finding::Empty));
            if copy.kind == Kind::Share && is_local || is_removed {
                record::forget(pass, node, place)?;
            }
        }
        recorded.retain(|(_, copy)| !copy.is_abandoned() && copy.kind != Kind::Share);
        if recorded.iter().any(|(node, copy)| !lacks(node, copy)) {
            return Ok(None);
        }
        let mut nodes = self.findings.keys();
        if let Some(node) = nodes.find(|node| self.on(node) == Some(&Finding::Share))
            && recorded.is_empty()
        {
            record::change(pass, node, place, |copy| copy.kind = Kind::Share)?;
            return Ok(None);
        }
        let mut found = self.new_copies();
        let digests = BTreeSet::from_iter(found.iter().map(|(_, digest)| digest));
        let are_equal = digests.len() == 1 && !digests.contains(&None);
        if !writes && found.len() > 1 {
            // Each node has been given what the service reads.
            found.clear();
        } else if are_equal {
            found.sort_by_key(|(node, _)| Reverse(self.other_data_on(node)));
            let admits = node_filter(self.spec);
            let mut admitted = self.state.nodes.values().filter(|node| admits(node));
            let is_everywhere =
                found.len() > 1 && admitted.all(|node| found.iter().any(|(id, _)| *id == node.id));
            found.truncate(usize::from(!is_everywhere));
        }
        for (node, _) in &found {
            record::change(pass, node, place, |copy| copy.kind = Kind::Found)?;
        }
        // An empty folder may be the mount point of a disk that is absent.
        recorded
            .retain(|(_, copy)| !place.is_folder() || copy.kind == Kind::New || !found.is_empty());
        for (node, _) in &recorded {
            record::forget(pass, node, place)?;
        }
        let used = recorded
            .iter()
            .find(|(_, copy)| copy.has_service() && copy.kind != Kind::New);
        Ok(used.map(|(node, _)| {
            let mut warning = format!(
                "volume {place} is gone from node {}",
                node_name(self.state, node)
            );
            for (other, _) in found.iter().take(5) {
                warning += &format!("; node {} has one with data", node_name(self.state, other));
            }
            warning
        }))
    }
}
