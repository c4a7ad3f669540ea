//! Chooses among the copies of a task's data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_store::State;
use swarm_wire::pb;

use super::places::{self, Mounted};
use super::record::{self, DataCopy, User, VOLUME};
use super::spec::{is_job, label, width};
use super::tie::{Tie, stays, stays_by_default, tie};
use crate::constraint;
use crate::ext::{NodeExt as _, ServiceExt as _, TaskExt as _};

pub(crate) struct Home<'a> {
    /// The ids of the nodes. With several, nobody can tell which data is meant.
    pub nodes: BTreeSet<&'a str>,
    pub tie: Tie,
    /// The task's slot has run there before.
    pub is_own: bool,
    /// Places there that the task no longer mounts.
    pub former_places: Vec<String>,
}

impl<'a> Home<'a> {
    pub fn node(&self) -> Option<&'a str> {
        self.nodes
            .first()
            .copied()
            .filter(|_| self.nodes.len() == 1)
    }
}

/// A replica returns to the data that it has written. Any other task joins the data of others.
pub(crate) fn home<'a>(state: &'a State, task: &pb::Task) -> Option<Home<'a>> {
    let spec = state.services.get(&task.service_id)?.spec.as_ref()?;
    let width = width(spec)?;
    let label = label(spec.annotations.as_ref());
    let mounted = places::sought(state, task);
    if !label.unwrap_or(!mounted.is_empty()) {
        return None;
    }
    let search = Search {
        state,
        task,
        spec,
        user: places::user(task),
        tie: tie(state, spec),
        has_label: label.is_some(),
    };
    if search.tie.is_none() && width > 1 && !is_job(spec) {
        // It is scaled up, and only its first replica had data of its own.
        return (task.slot == 1).then(|| search.own(&mounted))?;
    }
    search
        .own(&mounted)
        .or_else(|| search.join(&mounted, width))
        .or_else(|| search.former(&mounted))
}

struct Search<'a, 'b> {
    state: &'a State,
    task: &'b pb::Task,
    spec: &'a pb::ServiceSpec,
    user: User,
    tie: Option<Tie>,
    has_label: bool,
}

impl<'a> Search<'a, '_> {
    fn own(&self, mounted: &[Mounted]) -> Option<Home<'a>> {
        let written = mounted
            .iter()
            .filter(|mount| !mount.is_read_only && !self.user.is_job());
        let copies = written.flat_map(|mount| record::copies(self.state, &mount.place));
        let own = copies.filter(|(_, copy)| copy.users.contains(&self.user));
        self.own_home(own.map(|(node, _)| node).collect(), Vec::new())
    }

    /// A slot keeps its node when its mounts change, unless it changes from some volumes to others.
    fn former(&self, mounted: &[Mounted]) -> Option<Home<'a>> {
        let own_place = self.user.own_place();
        let mut copies = Vec::new();
        if self.has_label {
            copies = record::of_service(self.state, &self.user.service);
            let has_volumes = mounted.iter().any(|mount| !mount.is_folder());
            copies.retain(|(_, place, _)| !has_volumes || !place.starts_with(VOLUME));
        } else if self.tie.is_some() {
            let found = record::copies(self.state, &own_place).into_iter();
            copies.extend(found.map(|(node, copy)| (node, own_place.as_str(), copy)));
        }
        copies.retain(|(_, _, copy)| copy.users.contains(&self.user));
        let (nodes, places) = copies
            .into_iter()
            .map(|(node, place, _)| (node, place.to_owned()))
            .unzip();
        self.own_home(nodes, places)
    }

    fn own_home(&self, nodes: BTreeSet<&'a str>, former_places: Vec<String>) -> Option<Home<'a>> {
        (!nodes.is_empty()).then(|| Home {
            nodes,
            tie: self.tie.unwrap_or(Tie::Prefers),
            is_own: true,
            former_places,
        })
    }

    fn join(&self, mounted: &[Mounted], width: u64) -> Option<Home<'a>> {
        let mut mounted = Vec::from_iter(mounted);
        let has_replicas = width > 1 && !self.user.is_job();
        // Replicas that write data of their own do not all fit beside something that they read.
        if has_replicas && mounted.iter().any(|mount| !mount.is_read_only) {
            mounted.retain(|mount| !mount.is_read_only);
        }
        let copies = Vec::from_iter(mounted.iter().flat_map(|mount| self.best_copies(mount)));
        let mut nodes = BTreeSet::from_iter(copies.iter().map(|(node, _)| *node));
        if nodes.len() > 1 {
            let used = record::of_service(self.state, &self.user.service).into_iter();
            let used = used
                .filter(|(node, _, copy)| nodes.contains(node) && copy.users.contains(&self.user));
            // The user has chosen among them before.
            if let [node] = Vec::from_iter(BTreeSet::from_iter(used.map(|(node, ..)| node)))[..] {
                nodes = [node].into();
            }
        }
        let mut tie = self.tie.unwrap_or(Tie::Prefers);
        // A backup of an empty volume would look like a success.
        let is_kept = |user: &User| match user.service(self.state) {
            Some(service) => stays(self.state, service),
            None => stays_by_default(self.state),
        };
        let mut users = copies.iter().flat_map(|(_, copy)| &copy.users);
        if self.user.is_job() && users.any(|user| !user.is_job() && is_kept(user)) {
            tie = Tie::Stays;
        }
        // Several replicas expect several copies.
        let must_choose =
            tie == Tie::Stays && (!has_replicas || mounted.iter().any(|mount| !mount.is_shared));
        (nodes.len() == 1 || nodes.len() > 1 && must_choose).then_some(Home {
            nodes,
            tie,
            is_own: false,
            former_places: Vec::new(),
        })
    }

    fn best_copies(&self, mount: &Mounted) -> Vec<(&'a str, DataCopy)> {
        let (state, user) = (self.state, &self.user);
        let mut copies = record::copies(state, &mount.place);
        let is_unused = copies.iter().all(|(_, copy)| copy.is_abandoned());
        if is_unused && mount.is_shared && !mount.is_folder() {
            copies = self.coming_copies(mount);
        }
        copies.retain(|(_, copy)| {
            !copy.is_abandoned() && !copy.left.contains(user) && self.may_use(mount, copy)
        });
        if user.is_job() && copies.iter().any(|(_, copy)| copy.has_service()) {
            copies.retain(|(_, copy)| copy.has_service());
        }
        let admits = node_filter(self.spec);
        let is_admitted = |id: &str| state.nodes.get(id).is_none_or(|node| admits(node));
        if copies.iter().any(|(node, _)| is_admitted(node)) {
            copies.retain(|(node, _)| is_admitted(node));
        } else {
            copies.retain(|(_, copy)| self.cannot_do_without(mount, copy));
        }
        let best = copies.iter().map(|(_, copy)| self.rank(copy)).max();
        copies.retain(|(_, copy)| Some(self.rank(copy)) == best);
        copies
    }

    /// Lists the copies that other services' tasks are about to create.
    fn coming_copies(&self, mount: &Mounted) -> Vec<(&'a str, DataCopy)> {
        let state = self.state;
        let mut copies = BTreeMap::<&str, DataCopy>::new();
        for service in state
            .services
            .values()
            .filter(|service| service.id != self.task.service_id)
        {
            if service
                .spec
                .as_ref()
                .and_then(|spec| tie(state, spec))
                .is_none()
            {
                continue;
            }
            for task in state.service_tasks(&service.id) {
                let is_coming = task.should_run()
                    && (pb::TaskState::Assigned..=pb::TaskState::Starting)
                        .contains(&task.observed());
                let is_same = |other: &Mounted| other.place == mount.place;
                if is_coming && places::mounted(task).iter().any(is_same) {
                    let copy = copies.entry(&task.node_id).or_default();
                    copy.users.insert(places::user(task));
                }
            }
        }
        copies.into_iter().collect()
    }

    fn may_use(&self, mount: &Mounted, copy: &DataCopy) -> bool {
        let mut users = copy.users.iter();
        if self.user.is_job() {
            // Parallel tasks would all go to the node that has run the first one.
            return self.tie.is_some() || copy.has_service();
        }
        if mount.is_read_only {
            return true;
        }
        // A folder that two services write may be a share, which every node has.
        if mount.is_folder() && self.is_in_use(copy) {
            return false;
        }
        // Each further replica has a copy of its own.
        self.user.slot == 1 || !mount.is_shared || users.any(|other| other.slot == self.user.slot)
    }

    /// Whether the task waits for a copy that its constraints rule out. Otherwise they ask for another copy.
    fn cannot_do_without(&self, mount: &Mounted, copy: &DataCopy) -> bool {
        if self.user.is_job() || mount.is_read_only {
            return self.has_label;
        }
        self.tie == Some(Tie::Stays) && copy.has_service() && !self.is_in_use(copy)
    }

    fn is_in_use(&self, copy: &DataCopy) -> bool {
        copy.users
            .iter()
            .any(|user| present_tie(self.state, user).is_some())
    }

    /// The higher, the more likely the copy is the one that is meant. Its best user decides.
    fn rank(&self, copy: &DataCopy) -> Option<(Option<Tie>, bool, bool)> {
        let ranks = copy.users.iter().map(|other| {
            let has_same_slot = other.slot == self.user.slot.max(1);
            (
                present_tie(self.state, other),
                has_same_slot,
                !other.is_job(),
            )
        });
        ranks.max()
    }
}

/// Returns how a replica is tied to its data, if the replica still exists.
pub(super) fn present_tie(state: &State, user: &User) -> Option<Tie> {
    let service = user.service(state).filter(|_| !user.is_job())?;
    let spec = service.spec.as_ref()?;
    let is_in_slot = |task: &Arc<pb::Task>| {
        task.slot == user.slot && task.desired_state() != pb::TaskState::Remove
    };
    let exists =
        user.slot <= width(spec)?.max(1) || state.service_tasks(&service.id).any(is_in_slot);
    exists.then(|| tie(state, spec).unwrap_or(Tie::Prefers))
}

pub(super) fn node_filter(spec: &pb::ServiceSpec) -> impl Fn(&pb::Node) -> bool + use<> {
    let placement = spec.task_spec().and_then(|task| task.placement.as_ref());
    let constraints = placement.map_or(&[][..], |placement| &placement.constraints);
    let constraints = constraint::parse(constraints).unwrap_or_default();
    move |node| {
        constraints
            .iter()
            .all(|constraint| constraint.matches(node))
    }
}

/// Returns the node of each slot that has written data which the service still mounts.
pub(crate) fn slots_with_data(state: &State, service: &pb::Service) -> BTreeMap<u64, String> {
    let mut slots = BTreeMap::new();
    if !places::may_have_home(&places::task_of(service, 1)) {
        return slots;
    }
    for (node, place, copy) in record::of_service(state, service.name()) {
        for user in copy
            .users
            .iter()
            .filter(|user| user.service == service.name() && !user.is_job())
        {
            let written = places::written(&places::task_of(service, user.slot));
            if place == user.own_place() || written.iter().any(|own| own == place) {
                slots.insert(user.slot, node.to_owned());
            }
        }
    }
    slots
}

/// Lists the nodes on which present replicas keep a volume.
pub fn used_copies<'a>(state: &'a State, volume: &str) -> Vec<&'a str> {
    used(state, &format!("{VOLUME}{volume}"))
}

/// The same for a folder.
pub fn used_folders<'a>(state: &'a State, path: &str) -> Vec<&'a str> {
    used(state, &places::folder(path))
}

fn used<'a>(state: &'a State, place: &str) -> Vec<&'a str> {
    let mut copies = record::copies(state, record::enclosing(state, place));
    let best_tie = |copy: &DataCopy| {
        copy.users
            .iter()
            .filter_map(|user| present_tie(state, user))
            .max()
    };
    let best = copies.iter().filter_map(|(_, copy)| best_tie(copy)).max();
    copies.retain(|(_, copy)| best.is_some() && best_tie(copy) == best);
    copies.into_iter().map(|(node, _)| node).collect()
}

/// Whether the task is not replaced while its node is down, because it may still run there.
pub(crate) fn outlasts_outage(state: &State, task: &pb::Task, node: &pb::Node) -> bool {
    node.availability() != pb::node_spec::Availability::Drain
        && home(state, task)
            .is_some_and(|home| home.tie == Tie::Stays && home.nodes.contains(&*node.id))
}

/// Whether the task stays with a home that is down, or that has not taken it.
pub fn is_waiting(state: &State, task: &pb::Task) -> bool {
    let node = state.nodes.get(&task.node_id);
    let is_down = node.is_some_and(|node| node.state() == pb::node_status::State::Down);
    task.should_run()
        && (task.observed() == pb::TaskState::Pending || is_down && !task.ended())
        && home(state, task).is_some_and(|home| home.tie == Tie::Stays)
}

/// Lists the services that would start without their data if a node failed.
pub fn services_at_risk(state: &State) -> Vec<String> {
    let is_at_risk = |spec: &&pb::ServiceSpec| {
        let admits = node_filter(spec);
        let mut admitted = state.nodes.values().filter(|node| admits(node));
        tie(state, spec) == Some(Tie::Prefers) && !is_job(spec) && admitted.nth(1).is_some()
    };
    let specs = state
        .services
        .values()
        .filter_map(|service| service.spec.as_ref());
    specs
        .filter(is_at_risk)
        .map(|spec| spec.name().to_owned())
        .collect()
}
