//! Predicts what a drain and the removal of some nodes would cost: tasks without a replacement, and data that stays behind.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use engine_types::leaving::{Leaving, LeavingSlot, LeftData, Replacement};
use engine_types::pontoon::VolumeCopy;
use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::restart_policy::RestartCondition;
use swarm_wire::pb::service_spec::Mode;

use super::reaper::history_limit;
use super::restart_policy::should_restart;
use super::slots;
use crate::ext::{NodeExt as _, ServiceExt as _, TaskExt as _, task_name};
use crate::homes::{Finding, Findings, Place, is_system_folder, is_without_data, node_name};

/// A notice names at most this many volumes.
const MAX_NAMED: usize = 5;

/// The nodes' answers about their data.
#[derive(Default)]
pub struct Survey {
    /// The volumes and the recorded folders of all nodes.
    pub copies: Vec<VolumeCopy>,
    /// The [`written_folders`] on the nodes that leave.
    pub folders: Findings,
}

/// Lists the folders that replicas may write to. It includes those in `/run`, where a disk may be mounted or linked.
pub fn written_folders(state: &State) -> BTreeSet<Place> {
    let services = state.services.values().filter(|own| is_replicated(own));
    let folders = services.flat_map(|service| writable_binds(service));
    folders.map(folder_of).collect()
}

/// Says what the swarm would lose with the nodes of these ids. Without a survey, the answer says nothing about data.
pub fn assess_leaving(state: &State, nodes: &[String], survey: Option<&Survey>) -> Leaving {
    let departure = Departure {
        state,
        nodes,
        copies: survey.map_or(&[], |survey| &survey.copies),
    };
    let mut answer = Leaving::default();
    departure.add_copies(&mut answer);
    for service in state.services.values() {
        match service.spec.as_ref().and_then(|spec| spec.mode.as_ref()) {
            Some(Mode::Replicated(_)) => {
                departure.add_replicas(service, &mut answer);
                if let Some(survey) = survey {
                    departure.add_unrecorded_folders(service, &survey.folders, &mut answer);
                }
            }
            Some(Mode::Global(_)) => departure.add_global(service, &mut answer),
            _ => departure.add_job(service, &mut answer),
        }
    }
    answer
}

struct Departure<'a> {
    state: &'a State,
    nodes: &'a [String],
    copies: &'a [VolumeCopy],
}

impl Departure<'_> {
    fn is_here(&self, task: &pb::Task) -> bool {
        self.nodes.contains(&task.node_id)
    }

    fn copies_here(&self) -> Vec<&VolumeCopy> {
        let copies = self.copies.iter();
        copies
            .filter(|copy| self.nodes.contains(&copy.node_id))
            .collect()
    }

    fn add_copies(&self, answer: &mut Leaving) {
        let mut unused = Vec::new();
        for copy in self.copies_here() {
            if copy.has_data == Some(false) {
                continue;
            }
            let name = &copy.name;
            let node = &copy.node;
            if !copy.users.is_empty() {
                let users = copy.users.join(", ");
                let mut text = format!("the data of {users} in {name} would stay behind on {node}");
                let mut movable = copy.users.clone();
                if copy.users.iter().any(|user| self.is_global(user)) {
                    text += ", and a global service's data cannot move";
                    movable.clear();
                }
                answer.data.push(LeftData { text, movable });
            } else if !copy.mounted_by.is_empty() && !copy.is_moved {
                let services = copy.mounted_by.join(", ");
                answer.data.push(LeftData {
                    text: format!(
                        "{services} has gone on without the data in {name}, which would stay behind on {node}"
                    ),
                    movable: Vec::new(),
                });
            } else {
                unused.push(name.as_str());
            }
        }
        if unused.is_empty() {
            return;
        }
        let count = unused.len();
        unused.truncate(MAX_NAMED);
        let mut notice = format!(
            "data that no service uses stays behind: {}",
            unused.join(", ")
        );
        if count > MAX_NAMED {
            notice += &format!(" and {} more", count - MAX_NAMED);
        }
        answer.notices.push(notice);
    }

    fn is_global(&self, user: &str) -> bool {
        let mut services = self.state.services.values();
        services.any(|service| service.name() == user && slots::is_global(service))
    }

    /// Adds the folders that a service mounts for writing, and of which these nodes have no record. A user may have filled them.
    fn add_unrecorded_folders(
        &self,
        service: &pb::Service,
        found: &Findings,
        answer: &mut Leaving,
    ) {
        let mut running = Vec::from_iter(self.state.service_tasks(&service.id));
        running.retain(|task| is_running(task));
        let runs_here = running.iter().any(|task| self.is_here(task));
        let name = service.name();
        for mount in writable_binds(service) {
            let is_recorded_here = self.copies_here().iter().any(|copy| is_of(copy, mount));
            if is_recorded_here || runs_here && is_system_folder(&mount.source) {
                continue;
            }
            let is_known = !running.is_empty() || self.copies.iter().any(|copy| is_of(copy, mount));
            let folder = folder_of(mount);
            for id in self.nodes {
                let node = node_name(self.state, id);
                let text = match found.get(id).map(|own| own.get(&folder)) {
                    Some(Some(Finding::Missing | Finding::Empty | Finding::Share)) => continue,
                    None if is_without_data(&mount.source) => continue,
                    _ if is_known && !runs_here => {
                        answer.notices.push(format!(
                            "{name} uses {folder} on other nodes, and whatever is in it on {node} stays behind"
                        ));
                        continue;
                    }
                    Some(Some(_)) => {
                        format!(
                            "{name} may have data in {folder}, which would stay behind on {node}"
                        )
                    }
                    _ => format!("cannot read {folder} on {node}, where {name} may have data"),
                };
                answer.data.push(LeftData {
                    text,
                    movable: Vec::new(),
                });
            }
        }
    }

    fn add_job(&self, service: &pb::Service, answer: &mut Leaving) {
        for task in self.state.service_tasks(&service.id) {
            if self.is_here(task) && is_live(task) {
                let name = task_name(task);
                answer
                    .ending
                    .push(format!("the job {name} has not finished"));
            }
        }
    }

    /// A global service's task gets no replacement, so another node has to run one already.
    fn add_global(&self, service: &Arc<pb::Service>, answer: &mut Leaving) {
        // A node that is drained already has only former tasks.
        let mut tasks = self.state.service_tasks(&service.id);
        if !tasks.any(|task| self.is_here(task)) {
            return;
        }
        for history in slots::all(self.state, service).values() {
            let replacement = self.replacement(history);
            if matches!(
                replacement,
                Replacement::Running(_) | Replacement::BetweenRuns
            ) {
                return;
            }
        }
        let name = service.name();
        answer
            .ending
            .push(format!("the global service {name} runs on no other node"));
    }

    fn add_replicas(&self, service: &Arc<pb::Service>, answer: &mut Leaving) {
        for ((slot, _), history) in slots::all(self.state, service) {
            let name = format!("{}.{slot}", service.name());
            for task in &history {
                if self.is_here(task) && is_live(task) && !should_restart(&history, task) {
                    let reason = why_not_restarted(task);
                    answer
                        .ending
                        .push(format!("{name} {reason}, and would not be replaced"));
                }
            }
            if self.has_to_move(service, &history) {
                answer.slots.push(LeavingSlot {
                    needs_data: self.needs_data(service, &name),
                    name,
                    service: service.name().to_owned(),
                    replacement: self.replacement(&history),
                });
            }
        }
    }

    /// Whether the slot has to run elsewhere. Former tasks count too: after an earlier drain, a replacement may still wait for a
    /// node, or fail.
    fn has_to_move(&self, service: &pb::Service, history: &[Arc<pb::Task>]) -> bool {
        let mut nodes = self.nodes.iter().filter_map(|id| self.state.nodes.get(id));
        let takes_no_tasks =
            nodes.any(|node| node.availability() != pb::node_spec::Availability::Active);
        // After an earlier drain, the replacements may have used up the restart attempts.
        let last = history.iter().max_by_key(|task| created(task));
        let has_given_up = last.is_some_and(|last| {
            last.desired_state() == pb::TaskState::Shutdown
                && last.observed() != pb::TaskState::Complete
        });
        let is_needed =
            history.iter().any(|task| task.should_run()) || takes_no_tasks && has_given_up;
        let has_run_here = history.iter().any(|task| self.is_here(task));
        // A replacement that keeps failing pushes the task of a drained or paused node out of the history.
        let is_full = history.len() >= history_limit(self.state, service);
        is_needed && (has_run_here || takes_no_tasks && is_full)
    }

    /// A reader is no user of a copy, but waits for it too.
    fn needs_data(&self, service: &pb::Service, slot: &str) -> bool {
        self.copies_here().iter().any(|copy| {
            let is_current = !copy.is_moved && copy.has_data != Some(false);
            let is_read = mounts(service)
                .iter()
                .any(|mount| mount.source == copy.name);
            copy.users.iter().any(|user| user == slot) || is_current && is_read
        })
    }

    fn replacement(&self, history: &[Arc<pb::Task>]) -> Replacement {
        let former = history.iter().filter(|task| !task.should_run());
        let last = former.max_by_key(|task| created(task));
        let has_succeeded = last.is_some_and(|last| last.observed() == pb::TaskState::Complete);
        let mut found = Replacement::Missing;
        for task in history {
            if !task.should_run() || self.is_here(task) {
                continue;
            }
            let is_delayed = task.desired_state() == pb::TaskState::Ready;
            match task.observed() {
                pb::TaskState::Running => return Replacement::Running(task.id.clone()),
                pb::TaskState::Ready if is_delayed && has_succeeded => {
                    return Replacement::BetweenRuns;
                }
                pb::TaskState::Pending => found = Replacement::Pending(task.id.clone()),
                _ => {}
            }
        }
        found
    }
}

fn is_live(task: &pb::Task) -> bool {
    task.should_run() && !task.ended()
}

fn is_running(task: &pb::Task) -> bool {
    task.observed() == pb::TaskState::Running
}

fn created(task: &pb::Task) -> Option<(i64, i32)> {
    let at = task.meta.as_ref()?.created_at?;
    Some((at.seconds, at.nanos))
}

fn why_not_restarted(task: &pb::Task) -> &'static str {
    let policy = task.spec.as_ref().and_then(|spec| spec.restart.as_ref());
    if policy.is_some_and(|policy| policy.condition() == RestartCondition::None) {
        "has the restart condition none"
    } else {
        "has used its restart attempts"
    }
}

fn mounts(service: &pb::Service) -> &[pb::Mount] {
    match service.task_spec().and_then(|spec| spec.runtime.as_ref()) {
        Some(pb::task_spec::Runtime::Container(container)) => &container.mounts,
        _ => &[],
    }
}

fn is_replicated(service: &pb::Service) -> bool {
    let mode = service.spec.as_ref().and_then(|spec| spec.mode.as_ref());
    matches!(mode, Some(Mode::Replicated(_)))
}

fn writable_binds(service: &pb::Service) -> impl Iterator<Item = &pb::Mount> {
    let all = mounts(service).iter();
    all.filter(|mount| mount.r#type() == pb::mount::Type::Bind && !mount.readonly)
}

fn folder_of(mount: &pb::Mount) -> Place {
    Place::new(fixed_part(&mount.source))
}

/// Whether the copy is the folder of this mount, for some value of its templates.
fn is_of(copy: &VolumeCopy, mount: &pb::Mount) -> bool {
    let path = Path::new(&copy.name);
    if mount.source.contains("{{") {
        return path.starts_with(fixed_part(&mount.source));
    }
    path == Path::new(&mount.source)
}

/// Returns the folder above the first template in `path`, or all of a path that has none.
fn fixed_part(path: &str) -> &str {
    match path.split_once("{{") {
        Some((start, _)) => start.trim_end_matches(|letter| letter != '/'),
        None => path,
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use raft_store::{Object, Tx};
    use swarm_wire::pb::TaskState;

    use super::*;

    /// A swarm with one service, `db`, from which the node `here` leaves.
    struct Swarm {
        state: State,
        spec: pb::TaskSpec,
        slot: u64,
        seconds: u64,
    }

    impl Swarm {
        fn new(mode: Mode, spec: pb::TaskSpec) -> Self {
            let mut swarm = Self {
                state: State::default(),
                spec: spec.clone(),
                slot: u64::from(!matches!(mode, Mode::Global(_))),
                seconds: 0,
            };
            swarm.add(pb::Service {
                id: "s".into(),
                spec: Some(pb::ServiceSpec {
                    annotations: Some(pb::Annotations {
                        name: "db".into(),
                        ..Default::default()
                    }),
                    task: Some(spec),
                    mode: Some(mode),
                    ..Default::default()
                }),
                ..Default::default()
            });
            swarm
        }

        fn replicated(spec: pb::TaskSpec) -> Self {
            Self::new(Mode::Replicated(Default::default()), spec)
        }

        fn global() -> Self {
            Self::new(Mode::Global(Default::default()), Default::default())
        }

        fn add(&mut self, object: impl Into<Object>) {
            self.seconds += 1;
            let now = UNIX_EPOCH + Duration::from_secs(self.seconds);
            let mut tx = Tx::new(self.state.clone(), now);
            tx.create(object).unwrap();
            self.state = tx.state().clone();
        }

        fn task(&mut self, id: &str, node: &str, desired: TaskState, observed: TaskState) {
            let task = pb::Task {
                id: id.into(),
                service_id: "s".into(),
                slot: self.slot,
                node_id: node.into(),
                spec: Some(self.spec.clone()),
                desired_state: desired.into(),
                status: Some(pb::TaskStatus {
                    state: observed.into(),
                    ..Default::default()
                }),
                ..Default::default()
            };
            self.add(task);
        }

        fn assess(&self, copies: &[VolumeCopy]) -> Leaving {
            self.assess_with(copies, Some(Finding::Data { digest: None }))
        }

        /// `finding` is the answer about each folder.
        fn assess_with(&self, copies: &[VolumeCopy], finding: Option<Finding>) -> Leaving {
            let folders = written_folders(&self.state).into_iter();
            let found = folders.filter_map(|folder| Some((folder, finding.clone()?)));
            let survey = Survey {
                copies: copies.to_vec(),
                folders: [("here".to_owned(), found.collect())].into(),
            };
            assess_leaving(&self.state, &["here".to_owned()], Some(&survey))
        }
    }

    fn restarting(condition: RestartCondition, max_attempts: u64) -> pb::TaskSpec {
        pb::TaskSpec {
            restart: Some(pb::RestartPolicy {
                condition: condition.into(),
                max_attempts,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn binding(source: &str, readonly: bool) -> pb::TaskSpec {
        let mount = pb::Mount {
            r#type: pb::mount::Type::Bind.into(),
            source: source.into(),
            readonly,
            ..Default::default()
        };
        pb::TaskSpec {
            runtime: Some(pb::task_spec::Runtime::Container(pb::ContainerSpec {
                mounts: vec![mount],
                ..Default::default()
            })),
            ..Default::default()
        }
    }

    fn copy(name: &str, node: &str, users: &[&str]) -> VolumeCopy {
        VolumeCopy {
            name: name.into(),
            node: node.into(),
            node_id: node.into(),
            has_data: Some(true),
            users: users.iter().map(|user| (*user).to_owned()).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn used_data_is_an_obstacle_that_a_move_resolves() {
        let swarm = Swarm::replicated(Default::default());
        let mut used = copy("rows", "here", &["db.1"]);
        for has_data in [Some(true), None] {
            used.has_data = has_data;
            let data = swarm.assess(std::slice::from_ref(&used)).data;
            assert_eq!(
                data[0].text,
                "the data of db.1 in rows would stay behind on here"
            );
            assert_eq!(data[0].movable, ["db.1"]);
        }
        used.has_data = Some(false);
        let elsewhere = copy("rows", "there", &["db.1"]);
        assert_eq!(swarm.assess(&[used, elsewhere]), Leaving::default());

        let data = Swarm::global()
            .assess(&[copy("rows", "here", &["db"])])
            .data;
        assert!(data[0].movable.is_empty());
    }

    #[test]
    fn data_that_a_service_has_left_is_an_obstacle_unless_it_was_moved() {
        let swarm = Swarm::replicated(Default::default());
        let mut left = copy("rows", "here", &[]);
        left.mounted_by = vec!["db".into()];
        let data = swarm.assess(std::slice::from_ref(&left)).data;
        assert!(
            data[0]
                .text
                .starts_with("db has gone on without the data in rows")
        );
        assert!(data[0].movable.is_empty());

        left.is_moved = true;
        let answer = swarm.assess(&[left, copy("other", "here", &[])]);
        assert!(answer.data.is_empty());
        assert_eq!(
            answer.notices,
            ["data that no service uses stays behind: rows, other"]
        );
    }

    #[test]
    fn an_unrecorded_folder_is_an_obstacle_unless_the_service_is_known_elsewhere() {
        let mut swarm = Swarm::replicated(binding("/rows/{{.Task.Slot}}", false));
        assert!(swarm.assess(&[]).data[0].text.contains("data in /rows,"));
        let answer = swarm.assess(&[copy("/rows/1", "there", &["db.1"])]);
        assert!(answer.data.is_empty());
        assert_eq!(answer.notices.len(), 1);
        swarm.task("a", "there", TaskState::Running, TaskState::Running);
        assert!(swarm.assess(&[]).data.is_empty());

        let reader = Swarm::replicated(binding("/rows", true));
        assert_eq!(reader.assess(&[]), Leaving::default());
    }

    #[test]
    fn the_node_decides_whether_a_folder_has_data() {
        let mut swarm = Swarm::replicated(binding("/run/disk", false));
        for _ in ["scaled to 0", "running"] {
            assert!(swarm.assess(&[]).data[0].text.contains("in /run/disk,"));
            let unread = swarm.assess_with(&[], None).data;
            assert!(unread[0].text.starts_with("cannot read /run/disk"));
            for finding in [Finding::Missing, Finding::Empty, Finding::Share] {
                assert!(swarm.assess_with(&[], Some(finding)).data.is_empty());
            }
            swarm.task(
                &format!("t{}", swarm.seconds),
                "here",
                TaskState::Running,
                TaskState::Running,
            );
        }
    }

    #[test]
    fn a_replica_ends_if_its_policy_allows_no_restart() {
        for (condition, attempts, expected) in [
            (RestartCondition::Any, 0, ""),
            (RestartCondition::OnFailure, 2, ""),
            (
                RestartCondition::Any,
                1,
                "db.1 has used its restart attempts, and would not be replaced",
            ),
            (
                RestartCondition::None,
                0,
                "db.1 has the restart condition none, and would not be replaced",
            ),
        ] {
            let mut swarm = Swarm::replicated(restarting(condition, attempts));
            swarm.task("a", "here", TaskState::Shutdown, TaskState::Failed);
            swarm.task("b", "here", TaskState::Ready, TaskState::Ready);
            assert_eq!(swarm.assess(&[]).ending.join("; "), expected);
        }
    }

    #[test]
    fn a_job_ends_unless_it_has_finished() {
        let mut swarm = Swarm::new(Mode::ReplicatedJob(Default::default()), Default::default());
        swarm.task("a", "here", TaskState::Complete, TaskState::Complete);
        assert_eq!(swarm.assess(&[]), Leaving::default());
        swarm.task("b", "here", TaskState::Complete, TaskState::Running);
        assert!(swarm.assess(&[]).ending[0].ends_with("has not finished"));
    }

    #[test]
    fn a_global_service_has_to_run_on_another_node() {
        let mut swarm = Swarm::global();
        swarm.task("a", "here", TaskState::Shutdown, TaskState::Shutdown);
        assert_eq!(
            swarm.assess(&[]).ending,
            ["the global service db runs on no other node"]
        );
        swarm.task("b", "there", TaskState::Running, TaskState::Running);
        assert_eq!(swarm.assess(&[]), Leaving::default());
    }

    #[test]
    fn a_slot_reports_its_replacement() {
        use TaskState::{Complete, Failed, Pending, Ready, Running, Shutdown};

        for (former, node, desired, observed, expected) in [
            (Shutdown, "here", Running, Running, Replacement::Missing),
            (
                Shutdown,
                "there",
                Running,
                Running,
                Replacement::Running("b".into()),
            ),
            (
                Shutdown,
                "",
                Running,
                Pending,
                Replacement::Pending("b".into()),
            ),
            (Complete, "there", Ready, Ready, Replacement::BetweenRuns),
            (Failed, "there", Ready, Ready, Replacement::Missing),
        ] {
            let mut swarm = Swarm::replicated(Default::default());
            swarm.task("a", "here", Shutdown, former);
            swarm.task("b", node, desired, observed);
            let slots = swarm.assess(&[]).slots;
            assert_eq!(slots[0].replacement, expected);
            assert!(!slots[0].needs_data);
            assert!(swarm.assess(&[copy("rows", "here", &["db.1"])]).slots[0].needs_data);
        }
    }

    #[test]
    fn a_slot_with_a_full_history_may_have_run_on_a_drained_node() {
        let mut swarm = Swarm::replicated(restarting(RestartCondition::Any, 1));
        swarm.task("a", "there", TaskState::Shutdown, TaskState::Failed);
        swarm.task("b", "there", TaskState::Shutdown, TaskState::Failed);
        assert!(swarm.assess(&[]).slots.is_empty());
        swarm.add(pb::Node {
            id: "here".into(),
            spec: Some(pb::NodeSpec {
                availability: pb::node_spec::Availability::Drain.into(),
                ..Default::default()
            }),
            ..Default::default()
        });
        assert_eq!(swarm.assess(&[]).slots[0].name, "db.1");
    }
}
