//! Containers after a restart of the daemon: running ones are taken over, exits are recorded, half-created ones removed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cnm::ConnectRequest;
use engine_types::Result;
use engine_types::container::HostConfig;
use engine_types::reference::is_exact;
use monitor::file;
use parking_lot::Mutex;

use super::remove::{is_disposable, remove_folder};
use super::start::record_start;
use crate::container::exit::{has_policy, record_exit};
use crate::container::{health, tool_files};
use crate::engine::{Engine, Inner};
use crate::error::blocking;
use crate::files::directory::{ids_in, remove_dir};
use crate::files::overlay;
use crate::model::record::Record;
use crate::network::reference::refers_to;
use crate::runtime::bundle::{monitor_of, read_end};
use crate::runtime::process::{ended, pidfd, read_pid};
use crate::runtime::{cgroup, signal};
use crate::spec::mounts::SHM_DIR;
use crate::spec::security::may_change_network;
use crate::state::container::{Container, Process};
use crate::volume::mount_points::mark_bind_folders;
use crate::volume::secrets::separate_secrets;

const EMPTIED_AT_BOOT: [&str; 4] = ["/run", "/var/run", "/tmp", "/dev/shm"];

impl Engine {
    /// Compares the stored records with the containers that are really running, and corrects the differences. Returns the
    /// containers that their restart policies want to run.
    pub(crate) async fn recover(
        &self,
        mut records: Vec<(String, Record)>,
    ) -> Result<Vec<Arc<Container>>> {
        let inner = &self.inner;
        // Two stored records may have one name: the later one gets it.
        records.sort_by_cached_key(|(_, record)| record.created.timestamp());
        for (id, mut record) in records {
            // Releases before 0.4.0 did not record a default runtime.
            let lacks_runtime = record.host_config.runtime.is_empty();
            if lacks_runtime {
                record.host_config.runtime = inner.config.default_runtime.clone();
            }
            // Other paths may be on a file server that does not answer.
            let is_in_memory =
                |source: &Path| EMPTIED_AT_BOOT.iter().any(|dir| source.starts_with(dir));
            let has_new_marks =
                mark_bind_folders(&mut record.mounts, &record.host_config, is_in_memory);
            let had_secret_binds = separate_secrets(&mut record, &inner.config.exec_root);
            let container = Arc::new(Container::new(id, record));
            inner.containers.insert(container.clone());
            if lacks_runtime || has_new_marks || had_secret_binds {
                inner.save_soon(&container);
            }
        }
        self.remove_unknown().await;
        let containers = inner.containers.all();
        for container in &containers {
            // Those that have ended release their volumes below. No volume may be unmounted before all its users are known.
            if container.with(|record| record.state.running) || inner.bundle(&container.id).exists()
            {
                let mounts = container.with(|record| record.mounts.clone());
                inner.volumes.reserve(&container.id, &mounts, true);
            }
        }
        for container in &containers {
            self.take_over(container).await;
        }
        let alive: Vec<String> = containers
            .iter()
            .filter(|container| container.process().is_some())
            .map(|container| container.id.clone())
            .collect();
        for container in containers.iter().filter(|c| c.process().is_some()) {
            if container.with(|record| may_change_network(&record.host_config)) {
                inner.networks.restore_as_self_managed(&container.id);
            }
        }
        inner.networks.restore(&alive).await?;
        if inner.networks.has_lost_leased_subnet() {
            inner.renumber_default_bridge().await;
        }
        for container in containers.iter().filter(|c| c.process().is_some()) {
            self.repair_connections(container).await;
            let labels = container.with(|record| record.own_labels());
            if let Err(error) = inner.networks.set_labels(&container.id, labels).await {
                tracing::debug!(id = container.id, %error, "failed to tell the networks of the container's labels");
            }
            if let Some(health) = container.with(|record| record.state.health.clone()) {
                self.set_ready(container, health.status == "healthy").await;
            }
            self.announce_names(container).await;
            // An earlier release may have started it.
            if let Err(error) =
                tool_files::describe_layer(&inner.data_dir(&container.id), &container.id)
            {
                tracing::warn!(id = container.id, %error, "monitoring tools may miss this container");
            }
            self.tend_log(container).await;
            self.watch_exit(container);
            health::spawn(self, container);
        }
        self.log_policy_mistakes();
        for container in containers.iter().filter(|c| c.process().is_none()) {
            inner.remember_global_networks(container);
            // The receiver may not have all of its log.
            if let Err(error) = self.forward_log(container).await {
                tracing::warn!(id = container.id, %error, "failed to send the container's log");
            }
        }
        Ok(containers
            .into_iter()
            .filter(|container| container.process().is_none() && container.with(restarts_at_boot))
            .collect())
    }

    /// Makes connections and record agree again after a crash during `docker network connect` or `disconnect`: disconnects
    /// networks that are not in the record, and removes those from the record that are no longer connected. Adds the
    /// networks' ids to a record of an earlier version.
    async fn repair_connections(&self, container: &Arc<Container>) {
        let (networks, id) = (&self.inner.networks, &container.id);
        if networks.sandbox(id).is_none() {
            // `cnm` has lost its store, so there is nothing to compare the record with.
            return;
        }
        let live = networks.endpoints(id);
        let before = container.with(|record| record.networks.clone());
        let mut connected = BTreeMap::new();
        for (name, endpoint) in &live {
            let network = &endpoint.network_id;
            let requests = before.iter().filter(|(_, r)| refers_to(r, name, network));
            // A name can also be the beginning of another network's id.
            let exact = |r: &ConnectRequest| is_exact(&r.network, network, name);
            let is_live_name = |r: &ConnectRequest| live.contains_key(&r.network);
            let mut requests = requests.filter(|(_, r)| exact(r) || !is_live_name(r));
            if let Some((key, _)) = requests.next() {
                connected.insert(key, network);
                continue;
            }
            tracing::info!(
                id,
                network = name,
                "disconnecting the container from a network: the connection was not completed"
            );
            if let Err(error) = networks.disconnect(id, network, true).await {
                tracing::warn!(id, network = name, %error, "failed to disconnect the container completely");
            }
        }
        container.change(|record| {
            record.networks.retain(|key, _| connected.contains_key(key));
            for (key, network) in &connected {
                record.remember_network(key, network);
            }
        });
        if container.with(|record| record.networks != before) {
            self.inner.save_soon(container);
        }
    }

    /// Takes over a running container, or records the exit of one that ended meanwhile and cleans up after it.
    async fn take_over(&self, container: &Arc<Container>) {
        let inner = &self.inner;
        let bundle = inner.bundle(&container.id);
        let stored = container.with(|record| record.state.clone());
        container.change(|record| {
            record.state.restarting = false;
            record.state.removing = false;
        });
        let was_running = stored.running;
        if let Some(process) = self.running_process(container, &bundle, was_running).await {
            tracing::info!(
                id = container.id,
                pid = process.pid,
                "took over running container"
            );
            // The former daemon may have ended before it stored a pause or a start.
            let paused = cgroup::is_frozen(process.pid).unwrap_or(stored.paused);
            container.change(|record| {
                if record.state.started_at.is_zero() || !was_running {
                    record_start(record, process.pid, engine_types::Time::now());
                }
                record.state.pid = process.pid;
                record.state.paused = paused;
            });
            *container.process.lock() = Some(Arc::new(process));
            container.phase.send_modify(|phase| phase.running = true);
            if container.with(|record| record.state != stored) {
                inner.save_soon(container);
            }
            self.thaw(container).await;
            return;
        }
        if bundle.exists() || was_running {
            if was_running {
                let end = read_end(&bundle);
                container.change(|record| record_exit(record, &end, false));
                if let Err(error) = inner.save_record(container, &container.record()).await {
                    tracing::error!(id = container.id, %error, "failed to save the container's exit code");
                }
                let attributes = [("exitCode", end.code.to_string())];
                inner.event(container, "die", &attributes);
                container
                    .phase
                    .send_modify(|phase| phase.exit_code = end.code);
            }
            inner.tear_down(container).await;
            let host = container.with(|record| record.host_config.clone());
            inner.remove_leftovers(&container.id, &host).await;
        }
        // The daemon may have died during a `docker cp`, which mounts the file system of a stopped container.
        for path in [
            inner.rootfs(&container.id),
            inner.data_dir(&container.id).join(SHM_DIR),
        ] {
            if let Err(error) = overlay::unmount(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to unmount");
            }
        }
    }

    /// Returns the container's process if it was started and is alive, like its monitor. Otherwise kills a monitor that is left.
    async fn running_process(
        &self,
        container: &Container,
        bundle: &Path,
        was_running: bool,
    ) -> Option<Process> {
        let monitor = monitor_of(bundle)?;
        let pid = read_pid(&bundle.join(file::PID));
        if let Some(pid) = pid
            && !bundle.join(file::EXIT).exists()
            && let Ok(handle) = pidfd(pid)
            && (was_running || self.is_started(container, pid).await)
        {
            return Some(Process {
                pid,
                handle,
                outputs: Mutex::default(),
            });
        }
        // The container is exiting: give the monitor time to write the exit code.
        if was_running && !bundle.join(file::EXIT).exists() {
            let patience = Duration::from_secs(2);
            let _ = tokio::time::timeout(patience, ended(&monitor)).await;
        }
        if let Err(error) = signal::send(&monitor, signal::KILL) {
            tracing::warn!(%error, "failed to kill the monitor of a container that is not running");
        }
        None
    }

    /// Asks the runtime whether the container was started, in case the daemon died before it recorded that.
    async fn is_started(&self, container: &Container, pid: i32) -> bool {
        let runtime = container.with(|record| record.host_config.runtime.clone());
        let runtimes = &self.inner.runtimes;
        runtimes.finish_start(&runtime, &container.id, pid).await;
        let state = runtimes.run(&runtime, &["state", &container.id]).await;
        state
            .ok()
            .and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok())
            .is_some_and(|state| state["status"] == "running" || state["status"] == "paused")
    }

    /// Removes folders and processes without a record, left by a crash during creation or removal.
    async fn remove_unknown(&self) {
        let inner = &self.inner;
        let unknown = |dir: &Path| {
            let mut ids = ids_in(dir);
            ids.retain(|id| !inner.containers.knows(id));
            ids
        };
        for id in unknown(&inner.config.exec_root.join("containers")) {
            tracing::info!(id, "removing remains of an unknown container");
            let bundle = inner.bundle(&id);
            if let Some(monitor) = monitor_of(&bundle) {
                let _ = signal::send(&monitor, signal::KILL);
            }
            // crun reports success for another runtime's container too, and leaves its processes.
            let is_of_crun = inner.runtimes.was_created_by_crun(&id);
            for runtime in inner
                .config
                .runtimes
                .keys()
                .filter(|name| is_of_crun || *name != "crun")
            {
                if inner.runtimes.delete(runtime, &id, true).await.is_ok() {
                    break;
                }
            }
            inner.remove_leftovers(&id, &Default::default()).await;
            remove_dir(&bundle);
        }
        for id in unknown(&inner.config.data_root.join("containers")) {
            let dir = inner.data_dir(&id);
            inner.unmount_leftovers(&id);
            if is_disposable(&dir) {
                remove_folder(&dir);
            } else {
                tracing::warn!(path = %dir.display(), "keeping the files of a container that the database does not list: delete them if you do not need them");
            }
        }
    }

    /// Ids and names of the containers that nobody has stopped, and that a restart policy keeps on one of the networks with these ids.
    pub fn restarting_on(&self, networks: &dyn Fn(&str) -> bool) -> BTreeMap<String, String> {
        let mut all = self.inner.containers.all();
        all.retain(|container| {
            let awaits_restart = container.awaits_restart();
            container.with(|r| {
                let is_kept = has_policy(r) && (r.state.running || awaits_restart);
                (is_kept || restarts_at_boot(r))
                    && !r.state.manually_stopped
                    && r.networks
                        .values()
                        .any(|request| networks(&request.network))
            })
        });
        all.iter().map(|one| (one.id.clone(), one.name())).collect()
    }

    /// Starts the given containers in the background, and removes those with `--rm` that have ended.
    pub(crate) fn start_at_boot(&self, containers: Vec<Arc<Container>>) {
        for container in self.inner.containers.all() {
            // It exited while no daemon was running.
            if container.process().is_none()
                && container.with(|r| r.host_config.auto_remove && !r.managed)
            {
                let engine = self.clone();
                boxed::spawn(async move { engine.auto_remove(&container).await });
            }
        }
        for container in containers {
            container.change(|record| {
                record.restart_count = 0;
                record.state.manually_stopped = false;
            });
            container.awaits_first_start.store(true, Ordering::SeqCst);
            self.restart_later(&container, Duration::ZERO);
        }
    }
}

impl Inner {
    /// Removes what a killed runtime leaves behind: its state, and a cgroup that may have processes.
    pub(super) async fn remove_leftovers(&self, id: &str, host: &HostConfig) {
        self.runtimes.forget(id);
        self.clear_cgroup(id, host).await;
    }

    /// Kills the processes in a container's cgroup, and removes the cgroup.
    pub(super) async fn clear_cgroup(&self, id: &str, host: &HostConfig) {
        let group = cgroup::path(host, &self.config.cgroup_parent, id);
        let cleared = blocking(move || {
            cgroup::clear(&group);
            Ok(())
        });
        if let Err(error) = cleared.await {
            tracing::warn!(id, %error, "failed to remove the container's cgroups");
        }
    }
}

/// Whether the restart policy starts a container when the daemon starts: `always`, `unless-stopped` unless a user stopped it,
/// `on-failure` if it failed.
fn restarts_at_boot(record: &Record) -> bool {
    let state = &record.state;
    if state.started_at.is_zero() || state.held || record.managed {
        return false;
    }
    match record.host_config.restart_policy.name.as_str() {
        "always" => true,
        "unless-stopped" => !state.manually_stopped,
        "on-failure" => {
            let limit = record.host_config.restart_policy.maximum_retry_count;
            !state.manually_stopped
                && state.exit_code != 0
                && (limit == 0 || record.restart_count < limit)
        }
        _ => false,
    }
}
