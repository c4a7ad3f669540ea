//! `pontoon swarm move`, on the manager that got the request. `swarm::homes::Move` has the phases, and the leader's part.

mod checks;
mod relay;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use engine_types::pontoon::MoveProgress;
use engine_types::{Error, Result};
use futures_util::future::try_join_all;
use raft_store::State;
use swarm::homes::{self, LEASE, MOVE, Move, Phase, Plan};
use swarm_wire::pb;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use self::checks::NODE_TIMEOUT;
use self::relay::{Relay, Reporter};
use super::lookup::{find, find_slot};
use crate::data::Pass;
use crate::node::Cluster;
use crate::tasks::Question;

const BEAT: Duration = Duration::from_secs(3);
/// A pass that takes less than this leaves little for the last one.
const SHORT_PASS: Duration = Duration::from_secs(1);
const MAX_EARLY_PASSES: usize = 4;
/// How long the leader may take for its step.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a task may take to stop after its grace period, or to get its new node.
const TASK_TIMEOUT: Duration = Duration::from_secs(60);
/// A periodic service may pause for hours between two runs.
const RESTART_PAUSE: Duration = Duration::from_secs(5);

impl Cluster {
    /// Begins to move `SERVICE` or `SERVICE.SLOT` with its data. Dropping the receiver cancels that. A dry run only makes the checks.
    pub async fn move_slot(
        &self,
        reference: &str,
        to: &str,
        is_dry_run: bool,
    ) -> Result<mpsc::UnboundedReceiver<MoveProgress>> {
        self.await_other_move().await?;
        let view = self.view().await?;
        let (service, slot) = find_slot(&view, reference)?;
        let node = find(&view.nodes, &self.node_reference(to))?;
        let plan =
            homes::plan(&view, &service, slot.as_deref(), &node.id).map_err(Error::conflict)?;
        let (lines, progress) = mpsc::unbounded_channel();
        let mover = Mover {
            cluster: self.clone(),
            reporter: Reporter::new(lines),
            to_name: homes::node_name(&view, &node.id).to_owned(),
            plan,
        };
        let record = &mover.plan.record;
        if record.copies.is_empty() && record.image_volumes.is_empty() {
            mover
                .reporter
                .finish(Ok(format!("The data is on node {} already", mover.to_name)));
            return Ok(progress);
        }
        checks::check_room(&view, &mover.plan, &node)?;
        let parcels = checks::parcels(self, &view, &mover.plan).await?;
        if is_dry_run {
            mover
                .reporter
                .finish(Ok(format!("It can move to node {}", mover.to_name)));
            return Ok(progress);
        }
        self.write_record(&view, MOVE, record.entries()).await?;
        boxed::spawn(async move { mover.reporter.finish(mover.run(parcels).await) });
        Ok(progress)
    }

    /// The record of a move whose manager has died stays until its lease ends.
    async fn await_other_move(&self) -> Result<()> {
        let Some(first) = Move::of(&self.view().await?) else {
            return Ok(());
        };
        let has_ended = self.await_state(|state| match Move::of(state) {
            None => Some(true),
            Some(now) => (now.id != first.id || now.beats != first.beats).then_some(false),
        });
        if timeout(LEASE + BEAT, has_ended).await == Ok(Ok(true)) {
            return Ok(());
        }
        Err(Error::conflict(
            "another move is under way: wait for it, or interrupt it",
        ))
    }

    async fn await_state<T>(&self, mut f: impl FnMut(&State) -> Option<T>) -> Result<T> {
        let manager = self.manager()?;
        let mut changed = manager.store().changed();
        loop {
            if let Some(value) = f(&manager.view()) {
                return Ok(value);
            }
            // Some conditions depend on the time.
            if let Ok(Err(_)) = timeout(Duration::from_secs(1), changed.changed()).await {
                return Err(Error::unavailable("this manager has stopped"));
            }
        }
    }
}

struct Mover {
    cluster: Cluster,
    reporter: Reporter,
    to_name: String,
    plan: Plan,
}

fn given_up() -> Error {
    Error::unavailable("the leader has given the move up")
}

impl Mover {
    /// Returns the last line for the user.
    async fn run(&self, parcels: Vec<checks::Sending>) -> Result<String> {
        let copied = tokio::select! {
            copied = self.copy(parcels) => copied,
            error = self.beat() => Err(error),
            () = self.reporter.closed() => Err(Error::unavailable("the client has gone")),
        };
        let stays = |error: Error| {
            let text =
                format!("{error}. The data stays where it was, and the move can be repeated");
            Error::new(error.kind, text)
        };
        let stopped_at = match copied {
            Ok(stopped_at) => stopped_at,
            Err(error) => {
                // Otherwise the lease ends it.
                let _ = timeout(
                    NODE_TIMEOUT,
                    self.change(|own| own.phase = Phase::Cancelled),
                )
                .await;
                return Err(stays(error));
            }
        };
        if !self.commit().await? {
            return Err(stays(given_up()));
        }
        let started = async {
            tokio::select! {
                started = self.await_tasks() => started,
                () = self.reporter.closed() => Ok(()),
            }
        };
        let ended = async { started.await.map(|()| stopped_at.elapsed()) };
        let (downtime, ()) = tokio::join!(ended, self.tell_nodes());
        let to = &self.to_name;
        let downtime =
            downtime.map_err(|error| error.context(format!("the data is on node {to}, but")))?;
        Ok(format!(
            "Moved to node {to}, with a pause of {:.1} s. The old copy stays until you remove it: `pontoon swarm volumes` lists it",
            downtime.as_secs_f64()
        ))
    }

    /// Returns when the tasks were told to stop.
    async fn copy(&self, parcels: Vec<checks::Sending>) -> Result<Instant> {
        timeout(LEADER_TIMEOUT, self.await_phase(Phase::Copying))
            .await
            .map_err(|_| {
                Error::unavailable(
                    "the leader does not take the move up: it has to run this release of Pontoon",
                )
            })??;
        let slots = BTreeSet::from_iter(self.plan.tasks.iter().map(homes::writer));
        let slots = Vec::from_iter(slots.iter().map(|slot| slot.trim_suffix(".0")));
        self.reporter.say(format!(
            "Moving {} to node {}",
            slots.join(", "),
            self.to_name
        ));
        checks::fetch_images(&self.cluster, &self.plan).await?;
        let open = parcels.iter().map(|parcel| {
            Relay::open(
                &self.cluster,
                parcel,
                &self.plan.record.to,
                &self.to_name,
                &self.reporter,
            )
        });
        let mut relays = try_join_all(open).await?;
        self.await_jobs().await?;
        for _ in 0..MAX_EARLY_PASSES {
            let begin = Instant::now();
            try_join_all(relays.iter_mut().map(|relay| relay.pass(Pass::Early))).await?;
            if begin.elapsed() < SHORT_PASS {
                break;
            }
        }
        self.await_jobs().await?;
        self.reporter.say("Stopping the tasks".into());
        let stopped_at = Instant::now();
        self.change(|own| own.phase = Phase::Stopping).await?;
        let stopped = timeout(
            self.grace_period() + TASK_TIMEOUT,
            self.await_phase(Phase::Stopped),
        );
        stopped.await.map_err(|_| self.unstopped_tasks())??;
        self.reporter.say("Copying the rest, and verifying".into());
        try_join_all(relays.iter_mut().map(|relay| relay.pass(Pass::Last))).await?;
        // The swarm does not stop other containers, nor the tasks of global services.
        for parcel in &parcels {
            let name = parcel.parcel.name.clone();
            let question = Question::IsClosed { name };
            self.cluster
                .ask_one::<()>(&parcel.from, &question, NODE_TIMEOUT)
                .await?;
        }
        Ok(stopped_at)
    }

    fn unstopped_tasks(&self) -> Error {
        let view = match self.cluster.manager() {
            Ok(manager) => manager.view(),
            Err(error) => return error,
        };
        let open = self.plan.record.open_tasks(&view).into_iter();
        let names = Vec::from_iter(open.take(5).map(swarm::task_name));
        Error::unavailable(format!("these tasks do not stop: {}", names.join(", ")))
    }

    /// Returns whether the new copy is the one that counts now.
    async fn commit(&self) -> Result<bool> {
        // The leader may store a write whose answer is lost, so only its records tell the result.
        let _ = timeout(LEADER_TIMEOUT, self.change(|own| own.phase = Phase::Copied)).await;
        let record = &self.plan.record;
        let ended = self.cluster.await_state(|state| {
            let is_over = Move::of(state).is_none_or(|now| now.id != record.id);
            is_over.then(|| record.has_arrived(state))
        });
        timeout(LEASE + LEADER_TIMEOUT, ended).await.map_err(|_| {
            Error::unavailable(
                "the leader does not answer. One whole copy is in use, and `pontoon swarm volumes` will show which",
            )
        })?
    }

    async fn change(&self, f: impl Fn(&mut Move)) -> Result<()> {
        let change = |state: &State| {
            let own = Move::of(state).filter(|own| own.id == self.plan.record.id);
            let mut own = own
                .filter(|own| own.phase != Phase::Cancelled)
                .ok_or_else(given_up)?;
            f(&mut own);
            Ok(vec![(MOVE.to_owned(), own.entries())])
        };
        self.cluster.change_records(change).await
    }

    /// Renews the lease, and returns once it is lost. It may outlast an election.
    async fn beat(&self) -> Error {
        let mut renewed = Instant::now();
        loop {
            sleep(BEAT).await;
            match timeout(BEAT, self.change(|own| own.beats += 1)).await {
                Ok(Ok(())) => renewed = Instant::now(),
                Ok(Err(error)) if error == given_up() => return error,
                _ if renewed.elapsed() > LEASE => {
                    return Error::unavailable("the leader does not answer");
                }
                _ => {}
            }
        }
    }

    async fn await_phase(&self, phase: Phase) -> Result<()> {
        // This manager's replica may not have the record yet.
        self.cluster.view().await?;
        let reached = self.cluster.await_state(|state| {
            match Move::of(state).filter(|own| own.id == self.plan.record.id) {
                Some(own) => (own.phase >= phase).then_some(Ok(())),
                None => Some(Err(given_up())),
            }
        });
        reached.await?
    }

    /// A job is not interrupted, and may need the services that the move stops.
    async fn await_jobs(&self) -> Result<()> {
        let mut shown = String::new();
        let none_runs = self.cluster.await_state(|state| {
            let mut open = self.plan.record.open_tasks(state).into_iter();
            let Some(job) = open.find(|task| task.job_iteration.is_some()) else {
                return Some(());
            };
            if shown != job.id {
                shown.clone_from(&job.id);
                self.reporter
                    .say(format!("Waiting for the job {}", swarm::task_name(job)));
            }
            None
        });
        none_runs.await
    }

    fn grace_period(&self) -> Duration {
        let periods = self.plan.tasks.iter().filter_map(|task| {
            let container = crate::tasks::container_spec(task).ok()?;
            Duration::try_from(container.stop_grace_period?).ok()
        });
        periods.max().unwrap_or_default()
    }

    /// Lets both nodes remember the move, for managers that are restored from an older backup.
    async fn tell_nodes(&self) {
        let record = &self.plan.record;
        let Ok(view) = self.cluster.view().await else {
            return;
        };
        for (place, from) in &record.copies {
            let question = Question::Moved {
                claims: homes::moved_claims(&view, place, &record.to)
                    .into_iter()
                    .map(Into::into)
                    .collect(),
            };
            for node in [from, &record.to] {
                if let Err(error) = self
                    .cluster
                    .ask_one::<()>(node, &question, NODE_TIMEOUT)
                    .await
                {
                    tracing::warn!(node.id = node, %error, "failed to tell a node of a move");
                }
            }
        }
    }

    async fn await_tasks(&self) -> Result<()> {
        self.reporter
            .say(format!("Starting on node {}", self.to_name));
        let begin = Instant::now();
        let mut started = BTreeSet::new();
        let outcome = self.cluster.await_state(|state| {
            let mut is_done = true;
            for slot in self
                .plan
                .tasks
                .iter()
                .filter(|slot| slot.job_iteration.is_none())
            {
                for task in state
                    .service_tasks(&slot.service_id)
                    .filter(|task| task.slot == slot.slot)
                {
                    let status = task.status.clone().unwrap_or_default();
                    let is_wanted = task.desired_state() <= pb::TaskState::Running;
                    if is_wanted {
                        started.insert(task.id.clone());
                    }
                    let has_failed =
                        [pb::TaskState::Failed, pb::TaskState::Rejected].contains(&status.state());
                    let is_stuck = status.state() < pb::TaskState::Starting
                        && !status.err.is_empty()
                        && begin.elapsed() > TASK_TIMEOUT;
                    if has_failed && started.contains(&task.id) || is_wanted && is_stuck {
                        let name = homes::writer(task);
                        return Some(Err(Error::conflict(format!(
                            "{name} does not start: {}",
                            status.err
                        ))));
                    }
                    let is_resting = status.state() == pb::TaskState::Ready
                        && task.desired_state() == pb::TaskState::Ready
                        && begin.elapsed() > RESTART_PAUSE;
                    is_done &= !is_wanted || status.state() == pb::TaskState::Running || is_resting;
                }
            }
            is_done.then_some(Ok(()))
        });
        outcome.await?
    }
}
