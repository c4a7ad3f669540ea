//! Corrects the records of managers that were restored from a backup. Each node names its claims when it opens a session.
//!
//! The record `restored` lists the nodes that have not done so since `--force-new-cluster`. The newer copy of such a node wins, and
//! so does the one that a node has moved its own copy to. Any other claim only makes the task wait for the user's choice, so that no
//! node can take another's data over.

use std::collections::BTreeMap;
use std::time::SystemTime;

use raft_store::{Error, State};
use swarm_wire::pb;

use super::image_volumes;
use super::places::{self, Place};
use super::record::{self, DataCopy, HOST, Kind, User};
use crate::ext::NodeExt as _;
use crate::pass::{Pass, time};
use crate::records::{self, Entries};

pub(super) const RESTORED: &str = "restored";
/// The entry with the time of the restore, in seconds since 1970. The others are the ids of nodes.
const TIME: &str = "time";
/// How many claims of one node count.
pub const MAX_CLAIMS: usize = 5000;
/// In seconds. A generation from the future would beat all later ones.
const MAX_CLOCK_SKEW: u64 = 3600;
const MAX_NAME: usize = 255;

/// Makes tasks with data wait until all nodes have reported.
pub(crate) fn await_nodes(pass: &mut Pass) -> Result<(), Error> {
    let state = pass.state();
    let has_records = record::all(state).any(|(_, own)| record::texts(own).next().is_some());
    let has_data = |service: &pb::Service| places::has_data(&places::task_of(service, 1));
    if !has_records && !state.services.values().any(|own| has_data(own)) {
        return Ok(());
    }
    let nodes = state.nodes.values().filter(|node| node.runs_pontoon());
    let mut entries = Entries::from_iter(nodes.map(|node| (node.id.clone(), String::new())));
    entries.insert(TIME.into(), record::seconds(pass.now).to_string());
    records::write(pass, RESTORED, entries)
}

fn is_awaited(state: &State, node: &str) -> bool {
    records::read(state, RESTORED).is_some_and(|entries| entries.contains_key(node))
}

/// Returns 0 if no node is awaited.
fn time_of_restore(state: &State) -> u64 {
    let text = records::read(state, RESTORED).and_then(|entries| entries.get(TIME));
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns a node on which a service of the backup may have written its first data since.
pub(super) fn awaited_by_service<'a>(state: &'a State, service: &pb::Service) -> Option<&'a str> {
    let created = time(&service.meta?.created_at?)?;
    if record::seconds(created) >= time_of_restore(state) {
        return None;
    }
    let mut nodes = state.nodes.values().map(|node| node.id.as_str());
    nodes.find(|id| is_awaited(state, id))
}

/// Returns a node that may have newer data for the task than its `home`. A new leader cannot tell whether its files were restored, so
/// it also waits for the nodes that it has yet to hear from.
pub(crate) fn awaited_node<'a>(state: &'a State, task: &pb::Task, home: &str) -> Option<&'a str> {
    let restored = time_of_restore(state);
    let mut copies = places::local(task)
        .into_iter()
        .filter_map(|mount| record::copy(state, home, &mount.place));
    let is_older = copies.any(|copy| copy.generation < restored);
    let awaited = state.nodes.values().find(|node| {
        node.id != home
            && node.runs_pontoon()
            && (node.state() == pb::node_status::State::Unknown
                || is_older && is_awaited(state, &node.id))
    });
    awaited.map(|node| node.id.as_str())
}

/// A node's word that a writer has a copy on `holder`.
struct Claim<'a> {
    place: Place,
    user: User,
    holder: &'a str,
    report: &'a pb::DataClaim,
}

/// Reads the plausible claims, one for each writer of a place.
fn claims<'a>(
    state: &State,
    node: &'a str,
    reports: &'a [pb::DataClaim],
    now: SystemTime,
) -> Vec<Claim<'a>> {
    let mut claims = BTreeMap::new();
    for report in reports.iter().take(MAX_CLAIMS) {
        let Some(user) = User::parse(&report.writer).filter(|user| !user.is_job()) else {
            continue;
        };
        let place = Place::new(&report.place);
        let has_moved = !report.moved_to.is_empty() && report.moved_to != node;
        let is_plausible = report.generation <= record::seconds(now) + MAX_CLOCK_SKEW
            && report.moved_to.len().max(report.moved_to_name.len()) <= MAX_NAME
            && (!has_moved || record::copy(state, node, &place).is_some());
        if is_plausible {
            let claim = Claim {
                holder: if has_moved { &report.moved_to } else { node },
                place,
                user,
                report,
            };
            claims.insert((&report.place, &report.writer), claim);
        }
    }
    claims.into_values().collect()
}

impl Claim<'_> {
    /// Whether the writer has begun its copy after the backup.
    fn is_first(&self, state: &State) -> bool {
        let Some(service) = self.user.service(state) else {
            return false;
        };
        let written = places::written(&places::task_of(service, self.user.slot));
        let copies = record::copies(state, &self.place);
        written.contains(&self.place)
            && copies.iter().all(|(node, copy)| {
                // The other replicas may have begun their own copies later.
                let may_be_newer = *node == self.holder
                    || copy.left.contains(&self.user)
                    || copy.users.iter().any(|user| user.slot == 1);
                copy.kind != Kind::Share
                    && (copy.generation < self.report.generation || !may_be_newer)
                    && !copy.users.contains(&self.user)
            })
    }

    /// Lists the older copies that the records have for this writer, or for what may be its previous name.
    fn rivals<'s>(&self, state: &'s State, node: &str) -> Vec<(&'s str, DataCopy)> {
        let known = record::copy(state, self.holder, &self.place);
        let is_news = known.is_none_or(|known| known.generation < self.report.generation);
        let is_awaited = is_awaited(state, node);
        if !is_news && !is_awaited && self.holder == node {
            return Vec::new();
        }
        let is_renamed = is_awaited && is_news && self.user.service(state).is_none();
        let mut copies = record::copies(state, &self.place);
        copies.retain(|(other, copy)| {
            let has_slot = copy.users.iter().any(|user| user.slot == self.user.slot);
            *other != self.holder
                && (self.holder == node || *other == node)
                && copy.generation < self.report.generation
                && (copy.users.contains(&self.user) || is_renamed && has_slot)
        });
        copies
    }
}

/// Whether [`note_claims`] would change anything.
pub(crate) fn has_news(
    state: &State,
    node: &str,
    reports: &[pb::DataClaim],
    now: SystemTime,
) -> bool {
    let mut claims = claims(state, node, reports, now).into_iter();
    is_awaited(state, node) || claims.any(|claim| !claim.rivals(state, node).is_empty())
}

/// `name` is that of the node, which may have joined after the backup.
pub(crate) fn note_claims(
    pass: &mut Pass,
    node: &str,
    name: &str,
    reports: &[pb::DataClaim],
) -> Result<(), Error> {
    let before = pass.state().clone();
    for claim in claims(&before, node, reports, pass.now) {
        let state = pass.state().clone();
        if is_awaited(&state, node) && claim.holder == node && claim.is_first(&before) {
            record::change(pass, node, &claim.place, |copy| {
                copy.generation = claim.report.generation;
                copy.users.insert(claim.user.clone());
                copy.left.remove(&claim.user);
            })?;
            name_node(pass, node, name)?;
        }
        for (rival, stale) in claim.rivals(&state, node) {
            let is_same = stale.users.contains(&claim.user);
            let is_moved = rival == node;
            let follows = |user: &User| is_moved || !is_same || user.service == claim.user.service;
            record::change(pass, claim.holder, &claim.place, |copy| {
                copy.generation = copy.generation.max(claim.report.generation);
                copy.kind = Kind::Assumed;
                copy.users
                    .extend(stale.users.iter().filter(|user| follows(user)).cloned());
                copy.left.retain(|user| !copy.users.contains(user));
            })?;
            if is_moved || is_same && is_awaited(&state, node) {
                record::change(pass, rival, &claim.place, |copy| copy.dismiss(follows))?;
                for user in stale.users.iter().filter(|user| follows(user)) {
                    image_volumes::follow(pass, user, claim.holder)?;
                }
            }
            name_node(
                pass,
                claim.holder,
                if is_moved {
                    &claim.report.moved_to_name
                } else {
                    name
                },
            )?;
        }
    }
    let Some(mut awaited) = records::read(pass.state(), RESTORED).cloned() else {
        return Ok(());
    };
    awaited.retain(|id, _| id == TIME || id != node && pass.state().nodes.contains_key(id));
    if awaited.len() > 1 {
        return records::write(pass, RESTORED, awaited);
    }
    records::remove(pass, RESTORED)
}

fn name_node(pass: &mut Pass, id: &str, name: &str) -> Result<(), Error> {
    let record = records::of_node(id);
    let mut entries = records::read(pass.state(), &record)
        .cloned()
        .unwrap_or_default();
    entries
        .entry(HOST.into())
        .or_insert_with(|| name.to_owned());
    records::write(pass, &record, entries)
}
