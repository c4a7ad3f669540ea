//! Health checks: runs the check's command in the container at intervals, and derives the health status.
//!
//! Unlike in Docker, a check that the host cannot run does not count, because the container is not at fault.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine_types::container::{Config, ExecOptions, Health, HealthConfig, HealthcheckResult};
use engine_types::{Result, Time};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::duration::text;
use crate::engine::Engine;
use crate::state::container::Container;

/// Docker's defaults.
const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_secs(5);
const RETRIES: i64 = 3;
/// Number of results that are kept, and bytes of output kept of each.
const RESULTS: usize = 5;
const OUTPUT: usize = 4096;
/// How long to wait for the last output of a check that was killed.
const KILL_GRACE: Duration = Duration::from_secs(1);

/// The health of a container that has just started. `None` when it has no check.
pub(crate) fn initial(config: &Config) -> Option<Health> {
    command(config).map(|_| Health {
        status: "starting".to_owned(),
        ..Health::default()
    })
}

/// Checks a running container in the background until it exits.
pub(crate) fn spawn(engine: &Engine, container: &Arc<Container>) {
    let config = container.with(|record| record.config.clone());
    let (Some(argv), Some(check)) = (command(&config), config.healthcheck) else {
        return;
    };
    let (engine, container) = (engine.clone(), container.clone());
    boxed::spawn(async move {
        let mut phase = container.phase.subscribe();
        let exits = phase.borrow().exits;
        tokio::select! {
            () = run(&engine, &container, &check, argv) => {}
            _ = phase.wait_for(|phase| !phase.running || phase.exits > exits) => {}
            () = engine.inner.closed() => {}
        }
    });
}

async fn run(engine: &Engine, container: &Arc<Container>, check: &HealthConfig, argv: Vec<String>) {
    let begin = tokio::time::Instant::now();
    let start_period = duration(check.start_period, Duration::ZERO);
    loop {
        let status = container.with(|record| {
            record
                .state
                .health
                .as_ref()
                .map_or_else(String::new, |health| health.status.clone())
        });
        let starting = status == "starting" && begin.elapsed() < start_period;
        let wait = if starting {
            duration(check.start_interval, START_INTERVAL)
        } else {
            duration(check.interval, INTERVAL)
        };
        tokio::time::sleep(wait).await;
        if container.with(|record| record.state.paused) {
            continue;
        }
        let started = Time::now();
        let timeout = duration(check.timeout, TIMEOUT);
        let (exit_code, output) = match probe(engine, container, argv.clone(), timeout).await {
            Ok(result) => result,
            Err(error) => (Some(-1), error.message),
        };
        let result = HealthcheckResult {
            start: started,
            end: Time::now(),
            exit_code: exit_code.unwrap_or(-1),
            output,
        };
        let metrics = &engine.inner.metrics;
        metrics.health_checks.fetch_add(1, Ordering::Relaxed);
        if result.exit_code != 0 {
            metrics.failed_health_checks.fetch_add(1, Ordering::Relaxed);
        }
        let in_start_period = begin.elapsed() < start_period;
        let retries = if check.retries > 0 {
            check.retries
        } else {
            RETRIES
        };
        let changed = container.change(|record| {
            let health = record.state.health.get_or_insert_default();
            let before = health.status.clone();
            if exit_code.is_some() {
                add_result(health, result, retries, in_start_period);
            } else {
                add_to_log(health, result);
            }
            (health.status != before).then(|| health.status.clone())
        });
        if let Some(status) = changed {
            engine.inner.save_soon(container);
            engine.set_ready(container, status == "healthy").await;
            engine
                .inner
                .event(container, &format!("health_status: {status}"), &[]);
        }
    }
}

/// Updates the health status with one result.
fn add_result(health: &mut Health, result: HealthcheckResult, retries: i64, in_start_period: bool) {
    if result.exit_code == 0 {
        health.failing_streak = 0;
        health.status = "healthy".to_owned();
    } else if !(in_start_period && health.status == "starting") {
        health.failing_streak += 1;
        if health.failing_streak >= retries {
            health.status = "unhealthy".to_owned();
        }
    }
    add_to_log(health, result);
}

fn add_to_log(health: &mut Health, result: HealthcheckResult) {
    let log = health.log.get_or_insert_default();
    if log.len() >= RESULTS {
        log.remove(0);
    }
    log.push(result);
}

/// Runs the command once. Returns its exit code, unless the host has failed, and the beginning of its output.
async fn probe(
    engine: &Engine,
    container: &Container,
    argv: Vec<String>,
    timeout: Duration,
) -> Result<(Option<i64>, String)> {
    let options = ExecOptions {
        attach_stdout: true,
        attach_stderr: true,
        cmd: Some(argv),
        ..ExecOptions::default()
    };
    let id = engine.exec_create(&container.id, options).await?;
    let exec = engine.inner.execs.find(&id)?;
    let mut output = Vec::new();
    // The timeout begins once the command runs: a slow start on a busy host is not the command's fault.
    let claimed = engine.exec_claim(&id);
    // Nobody inspects the exec of a check, and an image can ask for a check in each millisecond.
    engine.inner.execs.forget(&exec);
    let mut attached = claimed?.start(false, None).await;
    let mut read = std::pin::pin!(async {
        while let Some((_, bytes)) = attached.output.recv().await {
            let room = OUTPUT.saturating_sub(output.len());
            output.extend_from_slice(&bytes[..bytes.len().min(room)]);
        }
        output
    });
    let Ok(output) = tokio::time::timeout(timeout, &mut read).await else {
        // The runtime gives the process a group of its own, which has a shell's children too.
        if let Some(pid) = exec.pid().and_then(Pid::from_raw) {
            let _ = kill_process_group(pid, Signal::KILL);
            let _ = kill_process(pid, Signal::KILL);
        }
        // The output until it was killed.
        let output = tokio::time::timeout(KILL_GRACE, read)
            .await
            .unwrap_or_default();
        let text = format!(
            "Health check exceeded timeout ({}): {}",
            text(timeout),
            String::from_utf8_lossy(&output)
        );
        return Ok((Some(-1), text));
    };
    let output = String::from_utf8_lossy_owned(output);
    let state = exec.state();
    if state.is_inconclusive {
        let text = format!("The host could not run this check, so it does not count: {output}");
        return Ok((None, text));
    }
    Ok((Some(state.exit_code.unwrap_or(-1)), output))
}

/// The check's command line. `None` when there is no check.
fn command(config: &Config) -> Option<Vec<String>> {
    let test = config.healthcheck.as_ref()?.test.as_ref()?;
    match test.split_first()? {
        (kind, rest) if kind == "CMD" && !rest.is_empty() => Some(rest.to_vec()),
        (kind, rest) if kind == "CMD-SHELL" && !rest.is_empty() => {
            let shell = config.shell.clone().filter(|shell| !shell.is_empty());
            let mut argv = shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
            argv.push(rest.join(" "));
            Some(argv)
        }
        _ => None,
    }
}

fn duration(nanos: i64, default: Duration) -> Duration {
    match u64::try_from(nanos) {
        Ok(nanos) if nanos > 0 => Duration::from_nanos(nanos),
        _ => default,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_follows_from_results() {
        let mut health = Health {
            status: "starting".to_owned(),
            ..Health::default()
        };
        let mut check = |exit_code: i64, in_start: bool, expected: &str| {
            let result = HealthcheckResult {
                exit_code,
                ..HealthcheckResult::default()
            };
            add_result(&mut health, result, 2, in_start);
            assert_eq!(health.status, expected);
        };
        check(1, true, "starting");
        check(1, false, "starting");
        check(1, false, "unhealthy");
        check(0, false, "healthy");
        check(1, true, "healthy");
        check(1, true, "unhealthy");
        assert_eq!(health.log.unwrap().len(), 5);
    }
}
