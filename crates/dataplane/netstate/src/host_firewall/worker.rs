//! The thread that runs `iptables` and `firewall-cmd`.
//!
//! It has no queue: after a program has hung, one update applies the latest request.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use retry::Backoff;
use subprocess::firewall::Iptables;
use tokio::sync::watch;

use super::own_rules::DroppingChains;
use super::{firewalld, iptables};
use crate::nftables::read::host_tables;

const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The state that the reconciler asks for.
#[derive(Clone, Default)]
pub struct Request {
    /// The bridges of each IP family that is managed.
    pub bridges: Vec<(Iptables, BTreeSet<String>)>,
    /// Whether other hosts may reach containers at their own addresses.
    pub has_direct_routing: bool,
    /// Counts the changes of `bridges`.
    pub generation: u64,
    /// Whether all bridges have been declared. Until then, none is removed.
    pub complete: bool,
    /// Before this time, only a change of `bridges` causes an update.
    pub paused_until: Option<Instant>,
    pub stop: bool,
    /// The time of the next check for other programs' changes, or of the next retry.
    check_at: Option<Instant>,
}

#[derive(Default)]
pub struct Progress {
    /// The generation of the last request that has succeeded or failed.
    pub generation: u64,
    /// Whether a program does not answer, so that waiting for an update is useless.
    pub is_hung: bool,
}

#[derive(Default)]
pub struct Shared {
    /// This lock is never held while a program runs.
    request: Mutex<Request>,
    changed: Condvar,
    pub progress: watch::Sender<Progress>,
    /// The administrator's rules at the last update.
    pub dropping: watch::Sender<DroppingChains>,
}

impl Shared {
    pub fn change(&self, change: impl FnOnce(&mut Request)) {
        change(&mut self.request.lock());
        self.changed.notify_one();
    }

    pub fn check_within(&self, time: Duration) {
        let latest = Instant::now() + time;
        self.change(|request| {
            request.check_at = Some(request.check_at.unwrap_or(latest).min(latest))
        });
    }
}

/// Starts the thread. Without `accept`, it keeps only the jump to `DOCKER-USER`.
pub fn start(accept: bool) -> io::Result<Arc<Shared>> {
    let shared = Arc::new(Shared::default());
    let worker = Worker {
        shared: shared.clone(),
        accept,
        follows_bridges: true,
        in_zone: BTreeSet::new(),
        has_policy: false,
    };
    std::thread::Builder::new()
        .name("host-firewall".into())
        .spawn(move || worker.run())?;
    Ok(shared)
}

struct Worker {
    shared: Arc<Shared>,
    accept: bool,
    /// Whether anything depends on the list of bridges.
    follows_bridges: bool,
    /// The bridges that firewalld was last told about.
    in_zone: BTreeSet<String>,
    /// Whether firewalld is known to have the policy for direct routing.
    has_policy: bool,
}

impl Worker {
    fn run(mut self) {
        let mut backoff = RETRY;
        while let Some(request) = self.next_request() {
            let errors = self.update(&request);
            self.shared.progress.send_replace(Progress {
                generation: request.generation,
                is_hung: errors.iter().any(|e| e.kind() == io::ErrorKind::TimedOut),
            });
            let Some(error) = errors.last() else {
                backoff.reset();
                continue;
            };
            if !backoff.is_at_longest() {
                tracing::warn!(%error, "cannot update the host's firewall: it may drop containers' packets, and rules in DOCKER-USER may not apply");
            }
            self.shared.check_within(backoff.pause());
        }
    }

    /// Waits until an update is needed. Returns `None` when the thread has to end.
    fn next_request(&self) -> Option<Request> {
        let shared = &self.shared;
        let mut request = shared.request.lock();
        while !request.stop {
            let idle = request.check_at.map_or(Duration::MAX, |at| {
                let due = request.paused_until.unwrap_or(at).max(at);
                due.saturating_duration_since(Instant::now())
            });
            let bridges_changed = request.generation > shared.progress.borrow().generation;
            if idle.is_zero() || (bridges_changed && self.follows_bridges) {
                request.check_at = None;
                return Some(request.clone());
            }
            if bridges_changed {
                shared
                    .progress
                    .send_modify(|now| now.generation = request.generation);
            }
            shared.changed.wait_for(&mut request, idle);
        }
        None
    }

    fn update(&mut self, request: &Request) -> Vec<io::Error> {
        let mut errors = Vec::new();
        let mut all = BTreeSet::new();
        let mut dropping = DroppingChains::default();
        self.follows_bridges = false;
        for (program, bridges) in &request.bridges {
            for program in std::iter::once(*program).chain(program.hidden_legacy()) {
                let accepted = self.accept.then_some(bridges);
                let inspect = |listing: &str, v6| dropping.add(listing, v6, self.accept);
                match iptables::keep(program, accepted, request.complete, inspect) {
                    Ok(needs_bridges) => self.follows_bridges |= needs_bridges,
                    Err(error) => errors.push(error),
                }
            }
            all.extend(bridges.iter().cloned());
        }
        self.shared.dropping.send_replace(dropping);
        if self.accept && host_tables().is_ok_and(|tables| tables.iter().any(firewalld::is_table)) {
            self.follows_bridges = true;
            // The policy lets both IP families in, so our own rules have to filter both.
            let filters_all = request.bridges.len() == 2;
            if request.has_direct_routing && filters_all && !self.has_policy {
                match firewalld::allow_direct_routing() {
                    Ok(()) => self.has_policy = true,
                    Err(error) => errors.push(error),
                }
            }
            let gone = |name: &str| self.in_zone.contains(name) && !all.contains(name);
            match firewalld::keep(&all, gone) {
                Ok(()) => self.in_zone = all,
                Err(error) => errors.push(error),
            }
        }
        errors
    }
}
