//! What any manager reads from the records, or changes in them, for a user's command.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use raft_store::{Error, State, Tx};
use swarm_wire::pb;

use super::choice::{home, is_waiting, present_tie};
use super::places;
use super::record::{self, VOLUME};
use super::spec::width;
use super::tie::{Tie, tie};
use crate::ext::{ServiceExt as _, TaskExt as _};
use crate::pass::Pass;
use crate::records::{self, Entries};

/// A record's name with its new entries.
pub type Change = (String, Entries);

/// Runs `f` on a copy of the state.
fn draft(state: &State, f: impl FnOnce(&mut Pass) -> Result<(), Error>) -> Result<State, Error> {
    let now = SystemTime::now();
    let mut tx = Tx::new(state.clone(), now);
    let mut pass = Pass {
        tx: &mut tx,
        now,
        new_id: &mut crate::id::new_id,
    };
    f(&mut pass)?;
    Ok(tx.state().clone())
}

fn changes(before: &State, after: &State, prefix: &str) -> Vec<Change> {
    records::with_prefix(after, prefix)
        .map(|(name, entries)| (format!("{prefix}{name}"), entries))
        .filter(|(name, entries)| records::read(before, name) != Some(entries))
        .map(|(name, entries)| (name, entries.clone()))
        .collect()
}

/// Lets the waiting tasks of a service, or of one slot, start on the node `to`, or else anywhere.
/// Returns the changes in the order in which to write them, and `None` if no task waits.
pub fn release(
    state: &State,
    service: &pb::Service,
    slot: Option<&str>,
    to: Option<&str>,
) -> Result<Option<Vec<Change>>, Error> {
    let mut has_waited = false;
    let after = draft(state, |pass| {
        let state = pass.state().clone();
        for task in state.service_tasks(&service.id) {
            if slot.is_some_and(|slot| slot != task.slot.to_string()) || !is_waiting(&state, task) {
                continue;
            }
            has_waited = true;
            let user = places::user(task);
            let Some(home) = home(&state, task) else {
                continue;
            };
            let mut mounted = home.former_places;
            mounted.extend(
                places::sought(&state, task)
                    .into_iter()
                    .map(|mount| mount.place),
            );
            for node in home.nodes {
                if Some(node) != to {
                    record::leave(pass, &user, &mounted, node)?;
                }
            }
            if let Some(to) = to {
                record::claim(pass, &user, &places::written(task), to)?;
            }
        }
        Ok(())
    })?;
    let mut changed = changes(state, &after, records::NODE);
    // Between two writes, the task must not be free.
    changed.sort_by_key(|(name, _)| to.is_none_or(|to| *name != records::of_node(to)));
    Ok(has_waited.then_some(changed))
}

/// Lists the volumes of a service that would wait for them, each with its recorded nodes. A recorded volume can only have been
/// moved while its services were removed or scaled to 0. Otherwise its disk may just be absent.
pub fn sought_volumes(state: &State, spec: &pb::ServiceSpec) -> BTreeMap<String, Vec<String>> {
    /// Of larger services, only the first slots' volumes are looked for.
    const MAX_SLOTS: u64 = 256;
    if tie(state, spec) != Some(Tie::Stays) {
        return BTreeMap::new();
    }
    let service = pb::Service {
        spec: Some(spec.clone()),
        ..Default::default()
    };
    let slots = 1..=width(spec).unwrap_or(1).clamp(1, MAX_SLOTS);
    let mounted = slots.flat_map(|slot| places::mounted(&places::task_of(&service, slot)));
    let is_present = |user: &record::User| {
        let spec = user
            .service(state)
            .and_then(|service| service.spec.as_ref());
        !user.is_job() && spec.is_some_and(|spec| width(spec) != Some(0))
    };
    let mut sought = BTreeMap::new();
    for name in BTreeSet::from_iter(mounted.filter_map(|mount| mount.plain_volume)) {
        let mut copies = record::copies(state, &format!("{VOLUME}{name}"));
        let is_unknown = copies.is_empty();
        let is_in_use = copies
            .iter()
            .flat_map(|(_, copy)| &copy.users)
            .any(is_present);
        copies.retain(|(_, copy)| copy.has_service());
        if is_unknown || !is_in_use && !copies.is_empty() {
            let nodes = copies.into_iter().map(|(node, _)| node.to_owned());
            sought.insert(name, nodes.collect());
        }
    }
    sought
}

/// Records that the nodes `found` have a volume with data, and that its former nodes `lost` do not. A copy that is recorded
/// already stays what it is: it may be stale. Returns no change unless a new copy is found.
pub fn adopt(
    state: &State,
    volume: &str,
    found: &[&String],
    lost: &[String],
) -> Result<Vec<Change>, Error> {
    let place = format!("{VOLUME}{volume}");
    let after = draft(state, |pass| {
        let mut new = found.to_vec();
        new.retain(|node| record::copy(pass.state(), node, &place).is_none());
        if new.is_empty() {
            return Ok(());
        }
        for node in new {
            record::change(pass, node, &place, |_| {})?;
        }
        for node in lost {
            record::forget(pass, node, &place)?;
        }
        Ok(())
    })?;
    let mut changed = Vec::new();
    for node in found.iter().copied().chain(lost) {
        changed.extend(changes(state, &after, &records::of_node(node)));
    }
    Ok(changed)
}

/// A volume or a folder on one node.
#[derive(Default)]
pub struct Holding {
    /// `SERVICE.SLOT`, or the name of a job or of a global service.
    pub users: BTreeSet<String>,
    /// The services among them that expect no other copy.
    pub expect_one_copy: BTreeSet<String>,
}

impl Holding {
    fn add(&mut self, state: &State, user: &record::User, is_shared: bool) {
        let Some(spec) = user
            .service(state)
            .and_then(|service| service.spec.as_ref())
        else {
            return;
        };
        if user.is_job() {
            self.users.insert(user.service.clone());
            return;
        }
        self.users.insert(user.to_string());
        if tie(state, spec).is_some() && (!is_shared || width(spec) <= Some(1)) {
            self.expect_one_copy.insert(spec.name().to_owned());
        }
    }
}

/// Lists what is recorded or mounted, by the volume's name or the folder's path, and the node's id.
pub fn volumes(state: &State) -> Result<BTreeMap<(String, String), Holding>, Error> {
    let state = &draft(state, |_| Ok(()))?;
    let name = |place: &str| {
        Some(
            place
                .strip_prefix(VOLUME)
                .or(place.strip_prefix(record::FOLDER))?
                .to_owned(),
        )
    };
    // A service of that name may have other mounts now.
    let mounts = |user: &record::User, place: &str| {
        user.service(state).is_some_and(|service| {
            let mounted = places::mounted(&places::task_of(service, user.slot));
            mounted.iter().any(|mount| mount.place == place)
        })
    };
    let mut all = BTreeMap::<(String, String), Holding>::new();
    for (node, entries) in record::all(state) {
        for (place, copy) in record::places(entries) {
            let Some(name) = name(place) else { continue };
            let holding = all.entry((name, node.to_owned())).or_default();
            for user in copy
                .users
                .iter()
                .filter(|user| user.is_job() || present_tie(state, user).is_some())
                .filter(|user| mounts(user, place))
            {
                holding.add(state, user, true);
            }
        }
    }
    let runs = |task: &&std::sync::Arc<pb::Task>| {
        task.should_run() && task.observed() == pb::TaskState::Running
    };
    for task in state.tasks.values().filter(runs) {
        for mount in places::mounted(task) {
            let is_recorded = record::copy(state, &task.node_id, &mount.place).is_some();
            if let Some(name) = name(&mount.place).filter(|_| is_recorded || !mount.is_folder()) {
                let holding = all.entry((name, task.node_id.clone())).or_default();
                holding.add(state, &places::user(task), mount.is_shared);
            }
        }
    }
    Ok(all)
}
