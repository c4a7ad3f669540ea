//! What happens when a container exits: its exit code is recorded, its resources are released, its restart policy applied.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine_types::{ErrorKind, Result, Time};
use retry::Backoff;

use crate::engine::Engine;
use crate::error::blocking;
use crate::model::record::Record;
use crate::runtime::bundle::{End, monitor_of, read_end, was_oom_killed};
use crate::runtime::process::ended;
use crate::runtime::{cgroup, signal};
use crate::state::container::{Container, Process};

/// Waits before a restart, in milliseconds.
const FIRST_BACKOFF: u64 = 100;
const LONGEST_BACKOFF: u64 = 60_000;
/// After a run of this length, the next wait is the first one again.
const LONG_RUN: Duration = Duration::from_secs(10);
/// Time for the monitor to report its container's exit.
const MONITOR_GRACE: Duration = Duration::from_secs(3);
/// Time for a container to die after its monitor was killed.
const KILL_GRACE: Duration = Duration::from_secs(10);
/// Pauses after restarts that have failed. A disk, a network or a manager may be back soon.
const FAILED_RESTART: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// The same if the container's settings are at fault, which takes a person to mend.
const INVALID_RESTART: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(60));
/// Pause before a removal that the disk has refused is tried again.
const DISK_RETRY: Duration = Duration::from_secs(3);
/// How many descriptors the handling of an exit needs at once, with some to spare.
const EXIT_DESCRIPTORS: usize = 16;

impl Engine {
    /// Waits in the background for the container's exit, and handles it.
    pub(crate) fn watch_exit(&self, container: &Arc<Container>) {
        let Some(process) = container.process() else {
            return;
        };
        let engine = self.clone();
        let container = container.clone();
        boxed::spawn(async move {
            let bundle = engine.inner.bundle(&container.id);
            let parent = &engine.inner.config.cgroup_parent;
            let group =
                container.with(|record| cgroup::path(&record.host_config, parent, &container.id));
            tokio::select! {
                () = wait_for_exit(&bundle, &process, group.clone()) => {}
                () = engine.report_oom(&container, &bundle, &group) => {}
                // The next daemon takes over.
                () = engine.inner.closed() => return,
            }
            // Boxed, or each running container would hold its 13 KiB.
            Box::pin(engine.handle_exit(&container)).await;
        });
    }

    /// Reports the first OOM kill of a run at once: the container may outlive the process that it hit. Never returns.
    async fn report_oom(&self, container: &Container, bundle: &Path, group: &str) {
        // With cgroup v2, a conmon 2.1 stops watching when the container first reaches its limit.
        let events = cgroup::memory_events(group);
        let is_hit = || match &events {
            Some(file) => cgroup::has_oom_kill(file),
            None => was_oom_killed(bundle),
        };
        match self
            .inner
            .logs
            .watch(events.as_deref().unwrap_or(bundle))
            .await
        {
            Ok(mut changes) => {
                while !is_hit() && changes.changed().await.is_ok() {}
                if is_hit() && !container.with(|record| record.state.oom_killed) {
                    container.change(|record| record.state.oom_killed = true);
                    self.inner.event(container, "oom", &[]);
                }
            }
            Err(error) => {
                tracing::warn!(id = container.id, %error, "an OOM kill will only be reported at the exit");
            }
        }
        std::future::pending().await
    }

    /// Called when the container and its monitor have exited.
    async fn handle_exit(&self, container: &Arc<Container>) {
        let Ok(lifecycle) = container.lock_lifecycle().await else {
            return;
        };
        if container.process().is_none() || self.inner.is_closing() {
            return;
        }
        // Before anything waits for the disk, which may be stalled.
        self.inner.withdraw_names(&container.id).await;
        tokio::select! {
            () = wait_for_descriptors() => {}
            () = self.inner.closed() => return,
        }
        let end = read_end(&self.inner.bundle(&container.id));
        let mut record = container.record();
        let ran = elapsed(&record.state.started_at, &end.finished);
        let restart = wants_restart(&record, end.code) && !self.inner.is_host_stopping();
        let is_new_oom = end.oom_killed && !record.state.oom_killed;
        record_exit(&mut record, &end, restart);
        // Save first: `tear_down` removes the bundle, the only other place that knows the exit code.
        if let Err(error) = self.inner.save_record(container, &record).await {
            tracing::error!(id = container.id, %error, "failed to save the container's exit code");
        }
        self.inner.tear_down(container).await;
        let process = container.process.lock().take();
        container.change(|record| record_exit(record, &end, restart));
        if is_new_oom {
            self.inner.event(container, "oom", &[]);
        }
        let attributes = [
            ("exitCode", end.code.to_string()),
            ("execDuration", ran.as_secs().to_string()),
        ];
        self.inner.event(container, "die", &attributes);
        container.phase.send_modify(|phase| {
            // Docker counts a container that waits for its restart as running.
            phase.running = restart;
            phase.exits += 1;
            phase.exit_code = end.code;
        });
        if let Some(process) = process {
            process.outputs.lock().clear();
        }
        drop(lifecycle);
        if restart {
            self.restart_later(container, next_backoff(container, ran));
        } else if record.host_config.auto_remove {
            self.auto_remove(container).await;
        }
    }

    /// Starts the container again after a wait. It keeps trying until the container runs, or is stopped or removed.
    pub(super) fn restart_later(&self, container: &Arc<Container>, mut wait: Duration) {
        let engine = self.clone();
        let container = container.clone();
        boxed::spawn(async move {
            let mut cancelled = std::pin::pin!(container.cancel_restart.notified());
            for failures in 0..u32::MAX {
                tokio::select! {
                    biased;
                    () = &mut cancelled => return,
                    () = engine.inner.closed() => return,
                    () = tokio::time::sleep(wait) => {}
                }
                let Err(error) = engine.restart_now(&container).await else {
                    return;
                };
                wait = match error.kind {
                    ErrorKind::InvalidParameter => INVALID_RESTART.after(failures).pause(),
                    _ => FAILED_RESTART.after(failures).pause(),
                };
            }
        });
    }

    /// Does nothing if the container has been stopped, started or removed, or has lost its restart policy.
    async fn restart_now(&self, container: &Arc<Container>) -> Result<()> {
        let Ok(_lock) = container.lock_lifecycle().await else {
            return Ok(());
        };
        if !container.awaits_restart() || container.process().is_some() {
            return Ok(());
        }
        if container.with(|r| r.state.manually_stopped || r.state.removing || !has_policy(r)) {
            self.cancel_restart(container);
            return Ok(());
        }
        let last_error = container.with(|r| r.state.error.clone());
        self.start_locked(container).await.inspect_err(|error| {
            if error.message != last_error {
                tracing::warn!(id = container.id, %error, "failed to restart container: trying again");
            }
        })
    }

    /// Removes a container that was created with `--rm`.
    pub(crate) async fn auto_remove(&self, container: &Arc<Container>) {
        while !self.inner.is_closing() {
            let Err(error) = self.remove(&container.id, true, true).await else {
                return;
            };
            tracing::debug!(id = container.id, %error, "failed to remove container automatically");
            // A system error means that the record could not be deleted.
            if error.kind != ErrorKind::System {
                return;
            }
            tokio::time::sleep(DISK_RETRY).await;
            // A user may have started it again.
            if container.process().is_some() {
                return;
            }
        }
    }
}

/// Records the end of a run. `restart`: the restart policy will start the container again.
pub(crate) fn record_exit(record: &mut Record, end: &End, restart: bool) {
    let state = &mut record.state;
    state.running = false;
    state.paused = false;
    state.restarting = restart;
    state.pid = 0;
    state.exit_code = end.code;
    state.oom_killed = end.oom_killed;
    // File times are as coarse as the kernel's clock tick: that of a short run may lie before its start.
    let started = state.started_at.0.parse::<jiff::Timestamp>();
    let earliest = started.and_then(|time| time.checked_add(jiff::SignedDuration::from_micros(1)));
    state.finished_at = end.finished.clone();
    if let (Ok(earliest), Ok(finished)) = (earliest, end.finished.0.parse::<jiff::Timestamp>())
        && finished < earliest
    {
        state.finished_at = Time(earliest.to_string());
    }
    if let Some(health) = &mut state.health {
        health.status = "unhealthy".to_owned();
    }
    if state.manually_stopped {
        record.former_ports = None;
    }
    if restart {
        record.restart_count += 1;
    }
}

/// Without descriptors, the monitor would seem to be dead and the exit code lost, and the container could not be torn down.
async fn wait_for_descriptors() {
    let open = || (0..EXIT_DESCRIPTORS).map(|_| std::fs::File::open("/"));
    while std::io::Result::<Vec<_>>::from_iter(open()).is_err() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Waits until the container has exited and the monitor has written its exit code. `group` is the container's cgroup.
async fn wait_for_exit(bundle: &Path, process: &Process, group: String) {
    wait_for_descriptors().await;
    if let Some(monitor) = monitor_of(bundle) {
        let late = async {
            let _ = ended(&process.handle).await;
            tokio::time::sleep(MONITOR_GRACE).await;
        };
        let exited = tokio::select! {
            exited = ended(&monitor) => exited,
            () = late => end_monitor(&monitor, group).await,
        };
        if let Err(error) = exited {
            tracing::error!(%error, "failed to wait for the monitor");
        }
    }
    if bundle.join(monitor::file::EXIT).exists() {
        return;
    }
    // The monitor was killed. The container has lost its streams, and nobody would learn its exit code: end it.
    tracing::warn!(bundle = %bundle.display(), "a container's monitor has died, so the container ends too");
    if let Err(error) = signal::send(&process.handle, signal::KILL) {
        tracing::error!(%error, "failed to kill a container whose monitor has died");
    }
    let _ = tokio::time::timeout(KILL_GRACE, ended(&process.handle)).await;
}

/// Ends a monitor that is still there after its container's exit. It may only wait for other processes of the container,
/// which have its output open: with `--pid=host`, the kernel does not end them.
async fn end_monitor(monitor: &OwnedFd, group: String) -> Result<()> {
    blocking(move || {
        cgroup::clear(&group);
        Ok(())
    })
    .await?;
    if let Ok(exited) = tokio::time::timeout(MONITOR_GRACE, ended(monitor)).await {
        return exited;
    }
    tracing::warn!("killed a monitor that did not report its container's exit");
    signal::send(monitor, signal::KILL)?;
    ended(monitor).await
}

pub(super) fn has_policy(record: &Record) -> bool {
    !matches!(record.host_config.restart_policy.name.as_str(), "" | "no")
}

/// Whether the restart policy wants a container to run again that has just exited.
fn wants_restart(record: &Record, code: i64) -> bool {
    let policy = &record.host_config.restart_policy;
    if record.state.manually_stopped || record.state.removing || record.managed {
        return false;
    }
    match policy.name.as_str() {
        "always" | "unless-stopped" => true,
        "on-failure" => {
            let limit = policy.maximum_retry_count;
            code != 0 && (limit == 0 || record.restart_count < limit)
        }
        _ => false,
    }
}

fn next_backoff(container: &Container, ran: Duration) -> Duration {
    let last = container.backoff.load(Ordering::Relaxed);
    let next = backoff(last, ran);
    container.backoff.store(next, Ordering::Relaxed);
    Duration::from_millis(next)
}

fn backoff(last: u64, ran: Duration) -> u64 {
    if last == 0 || ran >= LONG_RUN {
        FIRST_BACKOFF
    } else {
        (last * 2).min(LONGEST_BACKOFF)
    }
}

fn elapsed(from: &Time, to: &Time) -> Duration {
    let parse = |time: &Time| time.as_str().parse::<jiff::Timestamp>().ok();
    match (parse(from), parse(to)) {
        (Some(from), Some(to)) => Duration::try_from(to.duration_since(from)).unwrap_or_default(),
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_to_a_minute_and_a_long_run_resets_it() {
        let short = Duration::from_secs(1);
        let mut waits = vec![backoff(0, short)];
        for _ in 0..11 {
            waits.push(backoff(waits[waits.len() - 1], short));
        }
        assert_eq!(waits[..4], [100, 200, 400, 800]);
        assert_eq!(waits[11], 60_000);
        assert_eq!(backoff(60_000, LONG_RUN), 100);
    }

    #[test]
    fn restart_policies() {
        let check = |name: &str, limit: i64, count: i64, stopped: bool, code: i64| {
            let mut record = Record::default();
            record.host_config.restart_policy.name = name.to_owned();
            record.host_config.restart_policy.maximum_retry_count = limit;
            record.restart_count = count;
            record.state.manually_stopped = stopped;
            wants_restart(&record, code)
        };
        assert!(check("always", 0, 5, false, 0));
        assert!(!check("always", 0, 0, true, 0));
        assert!(check("unless-stopped", 0, 0, false, 1));
        assert!(check("on-failure", 0, 9, false, 1));
        assert!(!check("on-failure", 0, 0, false, 0));
        assert!(check("on-failure", 2, 1, false, 1));
        assert!(!check("on-failure", 2, 2, false, 1));
        assert!(!check("no", 0, 0, false, 1));
    }
}
