//! Brings the swarm's objects to the state that users ask for: creates tasks, gives them addresses, assigns them to nodes.
//!
//! ```text
//!            ┌──────────────── one transaction ────────────────┐
//!   commit ─►│ diff ─► orchestrator ─► allocator ─► scheduler ─┤─► commit
//!            │   ▲                                             │
//!            │   └──────────── until nothing changes ──────────┘
//! ```
//!
//! A new service of twenty replicas is created, addressed and scheduled in a single commit. [`Reconciler`] does no I/O: it gets a
//! state, the time and a source of ids, and writes to a transaction.
//!
//! Invariant: **a pass writes a bounded batch.** Other transactions get their turn before the next one.

use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use raft_store::{Error, State, Store, Tx};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::background::Background;
use super::plugins::Link;
use crate::allocator::Allocator;
use crate::orchestrator::Orchestrator;
use crate::pass::{Batch, Pass};
use crate::scheduler::Scheduler;

/// Maximum number of rounds in one pass, more than any change should need. Whatever is left is done in the next pass.
const MAX_ROUNDS: usize = 32;

/// The orchestrator's writes in one pass. Allocator and scheduler get twice as many, so that they keep up with it.
const BATCH: usize = 1000;

/// Pause after a failed commit.
const RETRY: Duration = Duration::from_secs(1);

/// Orchestrator, allocator and scheduler with what they remember between passes. A new one learns everything from the state.
#[derive(Default)]
pub struct Reconciler {
    seen: State,
    orchestrator: Orchestrator,
    allocator: Allocator,
    scheduler: Scheduler,
    /// It is not known whether the last pass was committed.
    unconfirmed: bool,
    last_run: Option<SystemTime>,
    /// Subnets that new networks do not get by default.
    excluded: Vec<IpNet>,
}

impl Reconciler {
    fn new(excluded: Vec<IpNet>) -> Self {
        Self {
            excluded,
            ..Self::default()
        }
    }

    /// Writes the changes that bring the state closer to the desired one. Returns when to run again even if nothing changes.
    /// Call [`Self::confirm`] once the transaction is committed.
    pub fn run(&mut self, pass: &mut Pass) -> Result<Option<SystemTime>, Error> {
        // Addresses and ports that were given out in a transaction that failed are free. After the clock was set back,
        // every delay would be longer by that much. In both cases, start over from the state.
        if self.unconfirmed || self.last_run > Some(pass.now) {
            *self = Self::new(std::mem::take(&mut self.excluded));
        }
        self.unconfirmed = true;
        self.last_run = Some(pass.now);
        let mut orchestrating = Batch::new(BATCH);
        let mut allocating = Batch::new(2 * BATCH);
        let mut scheduling = Batch::new(2 * BATCH);
        for round in 0..MAX_ROUNDS {
            let state = pass.state().clone();
            for change in self.seen.diff(&state) {
                self.orchestrator.handle_change(&change);
                self.allocator.handle_change(&change);
                self.scheduler.handle_change(&change, pass.now);
            }
            self.seen = state;
            let writes = pass.tx.writes();
            pass.within(&mut orchestrating, |pass| self.orchestrator.run(pass))?;
            pass.within(&mut allocating, |pass| {
                self.allocator.run(pass, &self.excluded)
            })?;
            pass.within(&mut scheduling, |pass| self.scheduler.run(pass))?;
            let batches = [orchestrating, allocating, scheduling];
            if pass.tx.writes() == writes && batches.into_iter().any(Batch::is_spent) {
                return Ok(Some(pass.now));
            }
            // A task's successor has the first claim to what the task releases. So all others that
            // wait for addresses or resources are only served in a round that has nothing else to do.
            if pass.tx.writes() == writes {
                self.allocator.retry_waiting();
                pass.within(&mut allocating, |pass| {
                    self.allocator.run(pass, &self.excluded)
                })?;
                self.scheduler.retry_waiting();
                pass.within(&mut scheduling, |pass| self.scheduler.run(pass))?;
            }
            if pass.tx.writes() == writes {
                self.orchestrator.unblock_updates(pass, |new, old| {
                    let new = self.allocator.preview_without(&self.seen, new, old);
                    new.is_some_and(|new| self.scheduler.fits_without(&self.seen, &new, old))
                })?;
            }
            if pass.tx.writes() == writes {
                let next = [self.orchestrator.next_run(), self.allocator.next_run()];
                return Ok(next.into_iter().flatten().min());
            }
            if round + 1 == MAX_ROUNDS {
                tracing::error!(
                    rounds = MAX_ROUNDS,
                    "reconciliation still changes objects after the maximum number of rounds"
                );
            }
        }
        // Some changes were not observed yet: run again at once, in another transaction.
        Ok(Some(pass.now))
    }

    pub fn confirm(&mut self) {
        self.unconfirmed = false;
    }
}

/// Runs a pass after every commit, when a plugin has answered, and when a delay is over. Call it before nodes can open sessions.
pub(super) fn run(
    store: Store,
    excluded: Vec<IpNet>,
    plugins: Link,
    background: Background,
) -> impl Future<Output = ()> {
    let mut reconciler = Reconciler::new(excluded);
    reconciler
        .allocator
        .await_workers(&store.view(), SystemTime::now());
    run_passes(reconciler, store, plugins, background)
}

async fn run_passes(
    mut reconciler: Reconciler,
    store: Store,
    mut plugins: Link,
    background: Background,
) {
    let mut changed = store.changed();
    let mut answers = Vec::new();
    loop {
        for answer in answers.drain(..) {
            reconciler
                .allocator
                .handle_answer(answer, SystemTime::now());
        }
        let committed = store.update(|tx| run_pass(&mut reconciler, tx)).await;
        let next_run = match committed {
            Ok(next_run) => {
                reconciler.confirm();
                for request in reconciler.allocator.take_requests() {
                    let _ = plugins.requests.send(request);
                }
                next_run
            }
            Err(error) => {
                log_failed_write!(error, "failed to commit a reconciliation pass");
                Some(SystemTime::now() + RETRY)
            }
        };
        let timer = async {
            match next_run {
                None => std::future::pending().await,
                Some(at) => {
                    let wait = at.duration_since(SystemTime::now()).unwrap_or_default();
                    tokio::time::sleep(wait).await;
                }
            }
        };
        tokio::select! {
            () = background.stopping() => return,
            () = timer => {}
            1.. = plugins.answers.recv_many(&mut answers, usize::MAX) => {}
            changed = changed.changed() => if changed.is_err() {
                return;
            }
        }
    }
}

/// Runs a pass. With many tasks it takes a while, in which another thread answers heartbeats and requests.
fn run_pass(reconciler: &mut Reconciler, tx: &mut Tx) -> Result<Option<SystemTime>, Error> {
    let is_long = tx.state().tasks.len() >= BATCH / 2;
    let mut run = || Pass::once(tx, SystemTime::now(), |pass| reconciler.run(pass));
    if is_long && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        return tokio::task::block_in_place(run);
    }
    run()
}

#[cfg(test)]
pub(super) mod sim;
#[cfg(test)]
mod speed;
#[cfg(test)]
mod tests;
