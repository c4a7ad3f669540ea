//! `docker stop`, `kill`, `restart`, `pause` and `unpause`, and the size of a container's terminal.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine_types::{Error, ErrorKind, Result};
use futures_util::future::join_all;

use crate::engine::Engine;
use crate::runtime::{process, signal};
use crate::state::container::Container;

/// How long a container may take to exit after SIGKILL.
const KILL_GRACE: Duration = Duration::from_secs(10);
/// How long the release of its resources may take then. It waits for plugins, and for other
/// containers that leave the same network.
const RELEASE_GRACE: Duration = Duration::from_secs(300);
/// Time for other nodes to learn that a task takes no more connections.
const WITHDRAWAL: Duration = Duration::from_secs(1);

impl Engine {
    /// Stops a container; the error `NotModified` when it is not running. `timeout` is in seconds: `None` for the
    /// container's own, -1 to wait forever.
    pub async fn stop(&self, id: &str, signal: Option<&str>, timeout: Option<i64>) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        if container.process().is_none() && !container.awaits_restart() {
            return Err(Error::not_modified("the container is already stopped"));
        }
        self.stop_container(&container, signal, timeout).await?;
        self.inner.event(&container, "stop", &[]);
        Ok(())
    }

    /// Stops all containers and then the plugins, because the host shuts down. Their restart policies apply after the boot.
    pub async fn stop_for_shutdown(&self) {
        self.inner.host_stopping.store(true, Ordering::SeqCst);
        let stop = async |container: Arc<Container>| {
            let id = &container.id;
            if container.process().is_some() && container.with(|record| record.managed) {
                self.inner.withdraw_names(id).await;
                tokio::time::sleep(WITHDRAWAL).await;
            }
            if let Err(error) = self.stop_container(&container, None, None).await {
                tracing::warn!(id, %error, "failed to stop container");
            }
        };
        join_all(self.inner.containers.all().into_iter().map(stop)).await;
        self.inner.plugins.stop_all().await;
    }

    /// The container's stop signal, and the seconds until SIGKILL.
    pub(crate) fn stop_settings(&self, container: &Container) -> (i32, i64) {
        let default = self.inner.runtimes.config.load().defaults.stop_timeout;
        container.with(|record| {
            // A stored name may be empty, or invalid by today's rules.
            let signal = signal::parse(&record.config.stop_signal).unwrap_or(signal::TERM);
            (signal, record.config.stop_timeout.unwrap_or(default))
        })
    }

    async fn stop_container(
        &self,
        container: &Arc<Container>,
        signal: Option<&str>,
        timeout: Option<i64>,
    ) -> Result<()> {
        let (own_signal, own_timeout) = self.stop_settings(container);
        let signal = match signal.filter(|signal| !signal.is_empty()) {
            Some(signal) => signal::parse(signal)?,
            None => own_signal,
        };
        let timeout = timeout.unwrap_or(own_timeout);
        if container.with(|record| record.managed) {
            self.inner.withdraw_names(&container.id).await;
        }
        self.send_stop_signal(container, signal).await?;
        let stopped = self.wait_until_stopped(container);
        if timeout < 0 {
            stopped.await;
            return Ok(());
        }
        let patience = Duration::from_secs(timeout.unsigned_abs());
        if tokio::time::timeout(patience, stopped).await.is_ok() {
            return Ok(());
        }
        self.send_stop_signal(container, signal::KILL).await?;
        self.wait_until_killed(container).await
    }

    /// Sends a signal that is meant to end the container, and cancels a pending restart.
    pub(crate) async fn send_stop_signal(
        &self,
        container: &Arc<Container>,
        number: i32,
    ) -> Result<()> {
        let process = {
            // The lock lets a start that is under way finish, so that there is a process to signal. `manually_stopped` must
            // be set before the exit is handled.
            let Ok(_lock) = container.lock_lifecycle().await else {
                // A removed container has stopped.
                return Ok(());
            };
            self.cancel_restart(container);
            if !self.inner.is_host_stopping() {
                container.change(|record| record.state.manually_stopped = true);
                let saved = self.inner.save(container)?;
                // Without a process, no exit follows that would wait for the disk. A failed write is repeated.
                if container.process().is_none() && !container.with(|r| r.state.removing) {
                    let _ = saved.await;
                }
            }
            match container.process() {
                Some(process) => process,
                None => return Ok(()),
            }
        };
        signal::send(&process.handle, number)?;
        self.inner
            .event(container, "kill", &[("signal", number.to_string())]);
        // A paused container receives the signal when it is resumed. With cgroup v2, a fatal one does not wait for that.
        if container.with(|record| record.state.paused)
            && let Err(error) = self.pause(&container.id, false).await
            && tokio::time::timeout(Duration::from_secs(2), process::ended(&process.handle))
                .await
                .is_err()
        {
            return Err(error);
        }
        Ok(())
    }

    /// Cancels the restart that a container may be waiting for.
    pub(crate) fn cancel_restart(&self, container: &Container) {
        container.cancel_restart.notify_waiters();
        container.awaits_first_start.store(false, Ordering::SeqCst);
        let was_restarting =
            container.change(|record| std::mem::take(&mut record.state.restarting));
        if was_restarting {
            container.phase.send_modify(|phase| phase.running = false);
        }
    }

    async fn wait_until_stopped(&self, container: &Container) {
        let mut phase = container.phase.subscribe();
        // This cannot fail: the sender lives in `container`.
        let _ = phase.wait_for(|phase| !phase.running).await;
    }

    /// Waits until a container that got SIGKILL has exited and its resources are released.
    pub(crate) async fn wait_until_killed(&self, container: &Container) -> Result<()> {
        let id = &container.id;
        let process = container.process();
        let stopped = || self.wait_until_stopped(container);
        if tokio::time::timeout(KILL_GRACE, stopped()).await.is_ok() {
            return Ok(());
        }
        if process.is_some_and(|process| !process::has_ended(&process.handle)) {
            return Err(Error::system(format!(
                "tried to kill container, but did not receive an exit event: {id}"
            )));
        }
        let released = tokio::time::timeout(RELEASE_GRACE, stopped()).await;
        released.map_err(|_| {
            Error::system(format!(
                "container {id} has exited, but its networks and volumes are still being released"
            ))
        })
    }

    pub async fn restart(
        &self,
        id: &str,
        signal: Option<&str>,
        timeout: Option<i64>,
    ) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        let _restarting = container.restarting.read().await;
        if container.process().is_some() {
            let auto_remove =
                container.change(|record| std::mem::take(&mut record.host_config.auto_remove));
            let stopped = self.stop_container(&container, signal, timeout).await;
            container.change(|record| record.host_config.auto_remove = auto_remove);
            stopped?;
            self.inner.event(&container, "stop", &[]);
        }
        // The container must not stay stopped because the client has gone.
        let start = boxed::future(self.start_container(&container.id));
        match plugin_client::requester::ignore(start).await {
            Err(error) if error.kind == ErrorKind::NotModified => {}
            other => other?,
        }
        self.inner.event(&container, "restart", &[]);
        Ok(())
    }

    /// Inspects a container, but not between the stop and the start of a restart.
    pub async fn inspect_after_restart(
        &self,
        id: &str,
    ) -> Result<engine_types::container::InspectResponse> {
        let container = self.inner.containers.find(id)?;
        let _settled = container.restarting.write().await;
        self.inspect(id, false).await
    }

    pub async fn kill(&self, id: &str, signal: &str) -> Result<()> {
        let killed = self.send_signal(id, signal).await;
        killed.map_err(|error| error.context(format!("cannot kill container: {id}")))
    }

    async fn send_signal(&self, id: &str, signal: &str) -> Result<()> {
        let number = match signal {
            "" => signal::KILL,
            signal => signal::parse(signal)?,
        };
        let container = self.inner.containers.find(id)?;
        let process = container.running()?;
        let own = container.with(|record| record.config.stop_signal.clone());
        let is_stop_signal = number == signal::KILL
            || number == signal::TERM
            || signal::parse(&own).is_ok_and(|own| own == number);
        if !is_stop_signal {
            signal::send(&process.handle, number)?;
            self.inner
                .event(&container, "kill", &[("signal", number.to_string())]);
            return Ok(());
        }
        self.send_stop_signal(&container, number).await?;
        if number == signal::KILL {
            self.wait_until_killed(&container).await?;
        }
        Ok(())
    }

    pub async fn pause(&self, id: &str, pause: bool) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        let _lock = container.lock_lifecycle().await?;
        let process = container.running()?;
        let paused = container.with(|record| record.state.paused);
        match (pause, paused) {
            (true, true) => {
                return Err(Error::conflict(format!(
                    "container {} is already paused",
                    container.id
                )));
            }
            (false, false) => {
                return Err(Error::conflict(format!(
                    "Container {} is not paused",
                    container.id
                )));
            }
            _ => {}
        }
        let runtime = container.with(|record| record.host_config.runtime.clone());
        let (command, event) = if pause {
            ("pause", "pause")
        } else {
            ("resume", "unpause")
        };
        self.inner
            .runtimes
            .run(&runtime, &[command, &container.id])
            .await
            .map_err(|error| match process::has_ended(&process.handle) {
                true => container.not_running(),
                false => error.context(format!("cannot {event} container {}", container.id)),
            })?;
        container.change(|record| record.state.paused = pause);
        self.inner.save_soon(&container);
        self.inner.event(&container, event, &[]);
        Ok(())
    }

    pub async fn resize(&self, id: &str, height: u16, width: u16) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        container.running()?;
        crate::runtime::attach::resize(&self.inner.bundle(&container.id), height, width)?;
        let size = [("height", height.to_string()), ("width", width.to_string())];
        self.inner.event(&container, "resize", &size);
        Ok(())
    }
}
