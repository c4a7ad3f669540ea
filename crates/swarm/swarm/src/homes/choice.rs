//! Finds the node of a task's data.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use raft_store::State;
use swarm_wire::pb;

use super::image_volumes;
use super::marks::Marks;
use super::moving::{Move, Phase};
use super::places::{self, Mounted, Place};
use super::record::{self, DataCopy, Kind, User};
use super::restore;
use super::spec::{is_tied, node_filter, per_node, spreads, width};
use crate::ext::{NodeExt as _, ServiceExt as _, TaskExt as _};

/// Where a task's data is. Nodes are named by their ids.
#[derive(Debug, PartialEq)]
pub(crate) enum Home<'a> {
    Unplaced,
    On(&'a str),
    /// It goes to this node.
    Moving(String),
    /// Several nodes have copies that could be meant, or each has a part.
    Unclear(BTreeSet<&'a str>),
}

/// Orders copies by their users. The first field counts most.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    still_writes: bool,
    is_replica: bool,
    has_same_slot: bool,
    slot: Reverse<u64>,
}

type Copies<'a> = Rc<Vec<(&'a str, DataCopy)>>;

/// Reads the records of one state, each place only once.
pub(crate) struct Atlas<'a> {
    pub state: &'a State,
    copies: RefCell<BTreeMap<Place, Copies<'a>>>,
    /// A move for which tasks have to stop.
    moving: Option<Move>,
}

/// The name of the node to which a task's data is being moved, in any phase.
pub fn moving_to(state: &State, task: &pb::Task) -> Option<String> {
    let moving = Move::of(state).filter(|own| own.phase != Phase::Cancelled)?;
    let atlas = Atlas {
        moving: Some(moving),
        ..Atlas::new(state)
    };
    match atlas.home(task) {
        Home::Moving(node) => Some(record::node_name(state, &node).to_owned()),
        _ => None,
    }
}

impl<'a> Atlas<'a> {
    pub fn new(state: &'a State) -> Self {
        Self {
            state,
            copies: RefCell::default(),
            moving: Move::of(state).filter(|own| own.phase >= Phase::Stopping),
        }
    }

    pub(super) fn copies(&self, place: &Place) -> Copies<'a> {
        let mut known = self.copies.borrow_mut();
        let read = || Rc::new(record::copies(self.state, place));
        known.entry(place.clone()).or_insert_with(read).clone()
    }

    pub(super) fn spec(&self, task: &pb::Task) -> Option<&'a pb::ServiceSpec> {
        self.state.services.get(&task.service_id)?.spec.as_ref()
    }

    /// Whether a node has the place as a share. Another node may be the server of such a folder, but not of such a volume.
    pub(super) fn is_share(&self, place: &Place) -> bool {
        let copies = self.copies(place);
        copies.iter().any(|(_, copy)| copy.kind == Kind::Share)
            && (place.is_folder() || copies.iter().all(|(_, copy)| copy.users.is_empty()))
    }

    pub fn home(&self, task: &pb::Task) -> Home<'a> {
        if !self.spec(task).is_some_and(is_tied) {
            return Home::Unplaced;
        }
        let holders = self.holders(task);
        if let Some(moving) = &self.moving
            && (moving.takes_image_volumes(task)
                || holders
                    .iter()
                    .any(|(place, node)| moving.takes(node, place)))
        {
            return Home::Moving(moving.to.clone());
        }
        let mut nodes = BTreeSet::from_iter(holders.into_iter().map(|(_, node)| node));
        // The image may keep its data beside the named volume, which then stays empty.
        if nodes.is_empty() && self.writes_on_node(task) {
            nodes.extend(image_volumes::node_of(self.state, task));
        }
        match nodes.first() {
            None => Home::Unplaced,
            Some(node) if nodes.len() == 1 => Home::On(node),
            Some(_) => Home::Unclear(nodes),
        }
    }

    pub(super) fn writes_on_node(&self, task: &pb::Task) -> bool {
        places::local(task).iter().any(|mount| {
            !mount.is_read_only
                && mount.storage == places::Storage::Node
                && !self.is_share(&mount.place)
        })
    }

    /// Lists the place and the node of each copy that may be meant for the task.
    pub(super) fn holders(&self, task: &pb::Task) -> BTreeSet<(Place, &'a str)> {
        let mut holders = BTreeSet::new();
        let mut mounts = places::local(task);
        if mounts.is_empty() {
            return holders;
        }
        let Some(spec) = self.spec(task) else {
            return holders;
        };
        // Replicas with data of their own do not all fit beside something that they share.
        let has_own_copy = |mount: &Mounted| {
            !mount.is_read_only && (!mount.is_common || mount.place.is_by_node() || spreads(spec))
        };
        if width(spec) > Some(1) && mounts.iter().any(has_own_copy) {
            mounts.retain(|mount| !mount.is_read_only);
        }
        let user = User::of(task);
        // A backup may mount a part of a service's folder, or a folder above it. A task with replicas or with data of its own is no backup.
        let has_claim = |mount: &Mounted| {
            self.copies(&mount.place)
                .iter()
                .any(|(_, copy)| copy.users.contains(&user))
        };
        let may_be_backup = width(spec) <= Some(1) && !mounts.iter().any(has_claim);
        for mut mount in mounts {
            if user.is_job() || mount.is_read_only && may_be_backup {
                mount.place = self.enclosing(&mount.place);
                let enclosed = self.enclosed(spec, &mount);
                for inner in &enclosed {
                    let nodes = self.choose(spec, &user, inner);
                    holders.extend(nodes.into_iter().map(|node| (inner.place.clone(), node)));
                }
                // Other nodes may have the outer folder only for the sake of the inner ones.
                if !enclosed.is_empty() && !has_claim(&mount) {
                    continue;
                }
            }
            let nodes = self.choose(spec, &user, &mount);
            holders.extend(nodes.into_iter().map(|node| (mount.place.clone(), node)));
        }
        holders
    }

    /// Returns the nearest folder at or above `place` in which a service keeps data, or else `place`.
    fn enclosing(&self, place: &Place) -> Place {
        let has_service = |place: &Place| self.copies(place).iter().any(|(_, c)| c.has_service());
        let mut folders = std::iter::successors(Some(place.clone()), Place::parent);
        folders.find(has_service).unwrap_or_else(|| place.clone())
    }

    /// Returns a mount for each folder in this one in which a service keeps data, on a node that the spec admits. Returns none if a
    /// service writes to the folder itself.
    fn enclosed(&self, spec: &pb::ServiceSpec, mount: &Mounted) -> Vec<Mounted> {
        let own = self.copies(&mount.place);
        if own.iter().any(|(_, copy)| copy.has_service()) {
            return Vec::new();
        }
        let admits = node_filter(spec);
        let is_admitted = |id: &str| self.state.nodes.get(id).is_none_or(|node| admits(node));
        let is_in_use = |copy: &DataCopy| copy.users.iter().any(|user| user.is_present(self.state));
        let mut inner = record::places_in(self.state, &mount.place);
        inner.retain(|place| {
            let copies = self.copies(place);
            copies
                .iter()
                .any(|(node, copy)| is_in_use(copy) && is_admitted(node))
        });
        let as_mount = |place| Mounted {
            place,
            is_read_only: true,
            ..mount.clone()
        };
        inner.into_iter().map(as_mount).collect()
    }

    /// A replica returns to the copy that it has written to. Any other task joins the copy that is in use.
    fn choose(&self, spec: &pb::ServiceSpec, user: &User, mount: &Mounted) -> Vec<&'a str> {
        let state = self.state;
        let all = self.copies(&mount.place);
        let mut copies = Vec::from_iter(all.iter());
        let is_writer = !mount.is_read_only && !user.is_job();
        if is_writer {
            let own = copies.iter().filter(|(_, copy)| has_room(spec, user, copy));
            let own = Vec::from_iter(own.map(|(node, _)| *node));
            if !own.is_empty() {
                return own;
            }
        }
        if self.is_share(&mount.place) {
            return Vec::new();
        }
        copies.retain(|(_, copy)| {
            !copy.is_abandoned() && copy.kind != Kind::Share && !copy.left.contains(user)
        });
        let is_spread = spreads(spec) || mount.place.is_by_node() && width(spec) > Some(1);
        let has_own_copy = is_spread && mount.is_common && !mount.is_read_only;
        if has_own_copy {
            copies.retain(|(_, copy)| {
                let mut others = copy.users.iter().filter(|other| *other != user);
                others.any(|other| other.slot == user.slot.max(1)) || copy.users.is_empty()
            });
        }
        let admits = node_filter(spec);
        let is_admitted = |id: &str| state.nodes.get(id).is_none_or(|node| admits(node));
        if copies.iter().any(|(node, _)| is_admitted(node)) {
            copies.retain(|(node, _)| is_admitted(node));
        } else if is_writer {
            // Its constraints ask for a second copy beside that of another service.
            let is_other =
                |other: &User| other.service != user.service && other.writes(state, &mount.place);
            copies.retain(|(_, copy)| !copy.users.iter().any(is_other));
        } else {
            copies.retain(|(_, copy)| copy.has_service() || copy.users.contains(user));
        }
        let rank = |copy: &DataCopy| {
            let ranks = copy.users.iter().map(|other| Rank {
                still_writes: other.writes(state, &mount.place),
                is_replica: !other.is_job(),
                has_same_slot: other.slot == user.slot.max(1),
                slot: Reverse(other.slot),
            });
            ranks.max()
        };
        if copies.len() > 1 {
            let best = copies.iter().map(|(_, copy)| rank(copy)).max();
            copies.retain(|(_, copy)| Some(rank(copy)) == best);
        }
        // Replicas with a copy each need no choice: this one takes the first, and the next replica finds that claimed.
        if has_own_copy {
            copies.truncate(1);
        }
        copies.into_iter().map(|(node, _)| *node).collect()
    }

    /// Returns a plugin's volume that another task is the first to mount on `node`. Only then can the node tell if it is a share.
    pub fn untried_volume(&self, task: &pb::Task, node: &str) -> Option<Place> {
        let user = User::of(task);
        let is_untried = |mount: &Mounted| {
            let copies = self.copies(&mount.place);
            let mut here = copies.iter().filter(|(holder, _)| *holder == node);
            if !here.any(|(_, copy)| copy.kind != Kind::Local && !copy.users.contains(&user)) {
                return false;
            }
            let mut writers = Vec::from_iter(self.state.node_tasks(node));
            writers.retain(|other| places::written(other).contains(&mount.place));
            writers.iter().any(|other| other.should_run())
                && writers
                    .iter()
                    .all(|other| other.observed() < pb::TaskState::Running)
        };
        let mut mounts = places::local(task).into_iter();
        let found = mounts.find(|own| own.storage == places::Storage::Plugin && is_untried(own));
        found.map(|mount| mount.place)
    }

    /// Returns a node that restored managers have yet to hear from, if their backup knows none of the task's data.
    pub fn unheard_node(&self, task: &pb::Task) -> Option<&'a str> {
        let service = self.state.services.get(&task.service_id)?;
        let node = restore::awaited_by_service(self.state, service)?;
        let mounts = places::local(task);
        let is_unknown = mounts.iter().all(|own| self.copies(&own.place).is_empty());
        let writes = mounts.iter().any(|own| !own.is_read_only);
        (is_unknown && writes && self.spec(task).is_some_and(is_tied)).then_some(node)
    }

    /// Returns the node that keeps the slot's volumes for an image's `VOLUME`. The task goes there if it can.
    pub fn last_node(&self, task: &pb::Task) -> Option<&'a str> {
        let node = image_volumes::node_of(self.state, task)?;
        self.spec(task).is_some_and(is_tied).then_some(node)
    }

    /// Whether the task is not replaced while its node is down, because it may still run there.
    pub fn outlasts_outage(&self, task: &pb::Task, node: &pb::Node) -> bool {
        let is_home = match self.home(task) {
            Home::On(home) => home == node.id,
            Home::Unclear(nodes) => nodes.contains(&*node.id),
            Home::Moving(_) => true,
            Home::Unplaced => false,
        };
        is_home && node.availability() != pb::node_spec::Availability::Drain
    }

    /// Whether the task has a node that its data is leaving, or has left.
    pub fn must_follow(&self, task: &pb::Task) -> bool {
        if task.node_id.is_empty() || self.moving.is_none() && !places::has_data(task) {
            return false;
        }
        match self.home(task) {
            Home::Moving(_) => true,
            Home::On(home) => home != task.node_id && self.is_left_behind(task),
            Home::Unclear(_) => self.is_left_behind(task),
            Home::Unplaced => false,
        }
    }

    /// Whether the copy that the task was placed for no longer counts, or it reads a volume that has since begun on another node.
    fn is_left_behind(&self, task: &pb::Task) -> bool {
        let Some(marks) = Marks::of(task) else {
            return false;
        };
        let user = User::of(task);
        places::local(task).iter().any(|mount| {
            let copies = self.copies(&mount.place);
            match copies.iter().find(|(node, _)| *node == task.node_id) {
                Some((_, copy)) => {
                    marks.generations.contains_key(&mount.place)
                        && (copy.is_abandoned() || copy.left.contains(&user))
                }
                None => {
                    mount.is_read_only
                        && mount.is_plain_volume
                        && marks.unplaced.contains(&mount.place)
                        && self
                            .holders(task)
                            .iter()
                            .any(|(place, _)| *place == mount.place)
                }
            }
        })
    }

    /// Lists the nodes on which a task without a home would take an outdated copy for its data.
    pub fn outdated_nodes(&self, task: &pb::Task) -> BTreeSet<&'a str> {
        let mut nodes = BTreeSet::new();
        if !self.spec(task).is_some_and(is_tied) {
            return nodes;
        }
        for place in places::written(task) {
            let copies = self.copies(&place);
            let outdated = copies.iter().filter(|(_, copy)| copy.is_abandoned());
            nodes.extend(outdated.map(|(node, _)| *node));
        }
        nodes
    }
}

/// Whether the user has a claim on the copy, and its service's limit for one node leaves room for it there.
fn has_room(spec: &pb::ServiceSpec, user: &User, copy: &DataCopy) -> bool {
    let before = copy.users.range(..user).rev();
    let before = before.take_while(|other| other.service == user.service);
    copy.users.contains(user) && (!spreads(spec) || (before.count() as u64) < per_node(spec))
}

/// Returns the node of each slot that has written data which the service still mounts.
pub(crate) fn slots_with_data(state: &State, service: &pb::Service) -> BTreeMap<u64, String> {
    let mut slots = BTreeMap::new();
    if !places::writes_data(&places::task_of(service, 1)) {
        return slots;
    }
    for (node, place, slot) in record::claims_of(state, service.name()) {
        if slot > 0 && places::written(&places::task_of(service, slot)).contains(&place) {
            slots.insert(slot, node.to_owned());
        }
    }
    slots
}

/// Lists the nodes on which present replicas keep a volume.
pub fn used_copies<'a>(state: &'a State, volume: &str) -> Vec<&'a str> {
    let mut copies = record::copies(state, &Place::new(volume));
    copies.retain(|(_, copy)| copy.users.iter().any(|user| user.is_present(state)));
    copies.into_iter().map(|(node, _)| node).collect()
}

/// The same for a folder, or for the one that contains it.
pub fn used_folders<'a>(state: &'a State, path: &str) -> Vec<&'a str> {
    used_copies(state, Atlas::new(state).enclosing(&Place::new(path)).name())
}

/// Whether the task stays with a home that is down or has not taken it, may be kept from a node by an outdated copy, or
/// waits for a node's report.
pub fn is_waiting(state: &State, task: &pb::Task) -> bool {
    let node = state.nodes.get(&task.node_id);
    let is_down = node.is_some_and(|node| node.state() == pb::node_status::State::Down);
    let is_pending = task.observed() == pb::TaskState::Pending;
    if !task.should_run() || task.ended() || !is_pending && !is_down {
        return false;
    }
    let atlas = Atlas::new(state);
    match atlas.home(task) {
        Home::On(_) | Home::Unclear(_) => true,
        Home::Unplaced if !is_pending => false,
        Home::Unplaced => {
            !atlas.outdated_nodes(task).is_empty() || atlas.unheard_node(task).is_some()
        }
        Home::Moving(_) => false,
    }
}
