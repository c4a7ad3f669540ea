//! Lists the data on the nodes, and the services that need it.

use std::collections::{BTreeMap, BTreeSet};

use raft_store::State;
use swarm_wire::pb;

use super::choice::{Atlas, slots_with_data};
use super::image_volumes;
use super::places::{self, Place, Storage};
use super::record::{self, Kind, User};
use super::spec::{is_tied, spreads, width};
use crate::ext::{ServiceExt as _, TaskExt as _};
use crate::template;

/// A listing covers this many slots of a service, and any others that have a task or recorded data.
const MAX_SLOTS: u64 = 256;

/// A volume or a folder on one node.
#[derive(Default)]
pub struct Holding {
    /// `SERVICE.SLOT`, or the name of a job or of a global service.
    pub users: BTreeSet<String>,
    /// The services among them that expect no other copy.
    pub expect_one_copy: BTreeSet<String>,
    /// The services that write to a place of this name, on whichever node.
    pub mounted_by: BTreeSet<String>,
    pub is_moved: bool,
    /// It stands for a slot's volumes for an image's `VOLUME`, whose names only the node knows.
    pub is_of_image: bool,
}

impl Holding {
    fn add(&mut self, user: &User, spec: &pb::ServiceSpec) {
        if user.is_job() {
            self.users.insert(user.service.clone());
            return;
        }
        self.users.insert(user.to_string());
        if is_tied(spec) && !spreads(spec) {
            self.expect_one_copy.insert(user.service.clone());
        }
    }
}

/// Returns a task for each slot that a service has, or has data for.
pub(super) fn slots(state: &State, service: &pb::Service) -> Vec<pb::Task> {
    let width = service.spec.as_ref().and_then(width);
    let mut numbers = BTreeSet::from_iter(1..=width.unwrap_or(1).clamp(1, MAX_SLOTS));
    numbers.extend(slots_with_data(state, service).into_keys());
    numbers.extend(
        state
            .service_tasks(&service.id)
            .map(|task| task.slot)
            .filter(|slot| *slot > 0),
    );
    let numbers = numbers.into_iter();
    numbers.map(|slot| places::task_of(service, slot)).collect()
}

fn with_data(state: &State) -> impl Iterator<Item = &pb::Service> {
    let services = state.services.values().map(AsRef::as_ref);
    services.filter(|service| !places::all_mounts(service.task_spec()).is_empty())
}

/// Lists what is recorded or mounted, by place and node. `found` are further volumes that nodes have.
pub fn volumes(
    state: &State,
    found: impl IntoIterator<Item = (Place, String)>,
) -> BTreeMap<(Place, String), Holding> {
    let mut all = BTreeMap::from_iter(found.into_iter().map(|key| (key, Holding::default())));
    let mut writers = BTreeMap::<Place, BTreeSet<String>>::new();
    for service in with_data(state) {
        for place in slots(state, service).iter().flat_map(places::written) {
            writers
                .entry(place)
                .or_default()
                .insert(service.name().to_owned());
        }
    }
    let spec_of = |user: &User| user.service(state)?.spec.as_ref();
    for task in state.tasks.values() {
        let user = User::of(task);
        let is_running = task.should_run() && task.observed() == pb::TaskState::Running;
        if !is_running {
            continue;
        }
        let Some(spec) = spec_of(&user) else {
            continue;
        };
        for mount in places::local(task) {
            let is_recorded = record::copy(state, &task.node_id, &mount.place).is_some();
            if is_recorded || mount.storage == Storage::Node && !mount.place.is_folder() {
                let key = (mount.place, task.node_id.clone());
                all.entry(key).or_default().add(&user, spec);
            }
        }
    }
    for (node, entries) in record::all(state) {
        for (place, copy) in record::places(entries) {
            let key = (place.clone(), node.to_owned());
            if copy.kind == Kind::Share {
                all.remove(&key);
                continue;
            }
            let holding = all.entry(key).or_default();
            holding.is_moved = copy.kind == Kind::Moved;
            for user in &copy.users {
                // A service of that name may have other mounts now.
                let writes = writers
                    .get(&place)
                    .is_some_and(|all| all.contains(&user.service));
                if let Some(spec) = spec_of(user)
                    && writes
                    && (user.is_job() || user.is_present(state))
                {
                    holding.add(user, spec);
                }
            }
        }
    }
    // Data that a deploy has found has no claim until a task is assigned.
    let atlas = Atlas::new(state);
    for task in with_data(state).flat_map(|service| slots(state, service)) {
        let written = places::written(&task);
        for (place, node) in atlas.holders(&task) {
            let is_found =
                record::copy(state, node, &place).is_some_and(|copy| copy.kind == Kind::Found);
            if let Some(spec) = atlas.spec(&task)
                && is_found
                && written.contains(&place)
            {
                all.entry((place, node.to_owned()))
                    .or_default()
                    .add(&User::of(&task), spec);
            }
        }
    }
    for ((place, _), holding) in &mut all {
        holding.mounted_by = writers.get(place).cloned().unwrap_or_default();
    }
    for (service, slot, node) in image_volumes::all(state) {
        let name = state
            .services
            .get(service)
            .map_or(service, |own| own.name());
        let user = User::parse(&format!("{name}.{slot}"));
        if let Some(user) = user.filter(|user| user.is_present(state)) {
            let key = (Place::new(&format!("VOLUME of {user}")), node.to_owned());
            let holding = all.entry(key).or_default();
            holding.users.insert(user.to_string());
            holding.is_of_image = true;
        }
    }
    all
}

/// Returns the names that the volumes of all services have on a node.
pub fn needed_volumes(state: &State, node: &pb::Node) -> BTreeSet<String> {
    let description = node.description.clone().unwrap_or_default();
    let mut needed = BTreeSet::new();
    for service in with_data(state) {
        let is_global = service.spec.as_ref().and_then(width).is_none();
        for mut task in slots(state, service) {
            task.node_id.clone_from(&node.id);
            if is_global {
                task.slot = 0;
            }
            let context = template::Context::new(&task, &description);
            let mounts = places::mounted(&task).into_iter();
            let volumes = mounts.filter(|mount| !mount.place.is_folder());
            needed.extend(volumes.filter_map(|mount| context.expand(mount.place.name()).ok()));
        }
    }
    needed
}
