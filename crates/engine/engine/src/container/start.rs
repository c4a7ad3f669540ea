//! `docker start`. When a step fails, the earlier ones are undone.
//!
//! ```text
//!   mount root file system ─┐
//!                           ├─► config.json ─► monitor: runc create ─► publish names ─► attach waiting clients ─► runc start
//!   create sandbox ─────────┘
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use engine_types::{Error, Result, Time};
use monitor::{Options, Stdin};
use parking_lot::Mutex;

use crate::container::exit::has_policy;
use crate::container::{health, launch};
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::metrics::Action;
use crate::model::mount::{ContainerMount, Submounts};
use crate::model::record::Record;
use crate::runtime::failure::Failure;
use crate::runtime::monitor::Launch;
use crate::runtime::process::pidfd;
use crate::runtime::programs::init_program;
use crate::runtime::{api_socket, apparmor, attach, cgroup, device_filter, systemd};
use crate::spec::facts::{Facts, Joined};
use crate::spec::generate::generate;
use crate::spec::mounts::keep_source_flags;
use crate::spec::{cdi, devices};
use crate::state::container::{Container, Process};
use crate::volume::dockers_paths::leave_view;
use crate::volume::mount_points::create_bind_sources;
use crate::volume::propagation::check_propagation;

impl Engine {
    pub async fn start_container(&self, id: &str) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        let _lock = container.lock_lifecycle().await?;
        let state = container.with(|record| record.state.clone());
        if state.paused {
            return Err(Error::conflict(
                "cannot start a paused container, try unpause instead",
            ));
        }
        if state.running {
            return Err(Error::not_modified("the container is already running"));
        }
        if state.removing {
            return Err(Error::conflict(
                "container is marked for removal and cannot be started",
            ));
        }
        container.change(|record| record.restart_count = 0);
        self.start_locked(&container).await?;
        // If the start fails, a pending restart goes on.
        container.cancel_restart.notify_waiters();
        container.backoff.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Starts a container. The caller holds [`Container::lock_lifecycle`].
    pub(crate) async fn start_locked(&self, container: &Arc<Container>) -> Result<()> {
        let _starting = container.starting.write().await;
        let begin = Instant::now();
        match self.start_process(container).await {
            Ok((process, started_at)) => {
                self.handle_start(container, process, started_at).await;
                let metrics = &self.inner.metrics;
                metrics.record(Action::Container("start"), begin);
                Ok(())
            }
            Err(Failure { exit_code, error }) => {
                self.inner.tear_down(container).await;
                let restarting = container.change(|record| {
                    record.state.error.clone_from(&error.message);
                    record.state.exit_code = exit_code;
                    record.state.restarting
                });
                self.inner.save_soon(container);
                container.waiting_clients.lock().clear();
                container.phase.send_modify(|phase| {
                    phase.running = restarting;
                    phase.exit_code = exit_code;
                });
                if container.with(|record| record.host_config.auto_remove) {
                    let engine = self.clone();
                    let container = container.clone();
                    boxed::spawn(async move { engine.auto_remove(&container).await });
                }
                Err(error)
            }
        }
    }

    async fn start_process(&self, container: &Arc<Container>) -> Result<(Process, Time), Failure> {
        let inner = &self.inner;
        if inner.is_host_stopping() {
            return Err(Error::conflict("the host is shutting down").into());
        }
        self.check_data_root()?;
        inner.resolve_network_mode(container)?;
        let mut record = container.record();
        // This comes first. On a stalled disk it waits without a network's lock, and on a read-only one it names the cause.
        let file = inner.data_dir(&container.id).join("hostname");
        let line = format!("{}\n", record.config.hostname);
        blocking(move || std::fs::write(file, line).doing("write the container's hostname"))
            .await?;
        let joined = self.joined_namespaces(&record)?;
        let filesystem = async {
            let mut mounts = record.mounts.clone();
            inner.volumes.mount(&container.id, &mut mounts).await?;
            let (inner, container, record) = (inner.clone(), container.clone(), record.clone());
            let prepare = move || {
                inner.runtimes.safe_binary(&record.host_config.runtime)?;
                create_bind_sources(&mut mounts, &record, &inner.volumes.used)?;
                check_propagation(&mounts, &record.host_config)?;
                let user = inner.prepare_filesystem(&container.id, &record)?;
                let apparmor = apparmor::prepare(&record.host_config, &inner.config.defaults)?;
                Ok((user, apparmor, mounts))
            };
            blocking(prepare).await
        };
        let (sandbox, filesystem) = tokio::join!(inner.create_sandbox(container), filesystem);
        let (sandbox, (user, apparmor, mounts)) = match (sandbox, filesystem) {
            (Ok(sandbox), Ok(filesystem)) => (sandbox, filesystem),
            // The caller tears down what the other one has set up.
            (Err(error), _) | (_, Err(error)) => return Err(error.into()),
        };
        inner.volumes.announce("mount", &container.id, &mounts);
        container.change(|record| record.mounts.clone_from(&mounts));
        let data_root = inner.config.data_root.clone();
        record.mounts = blocking(move || Ok(leave_view(mounts, &data_root))).await?;
        // Needed until the container has its own mounts.
        let _sources = inner.open_sources(&container.id, &mut record.mounts)?;
        let host = &record.host_config;
        let settings = inner.runtimes.config.load_full();
        let defaults = &settings.defaults;
        let requests = host.resources.device_requests.as_deref();
        let vendor = cdi::find(requests.unwrap_or_default(), &inner.config.device_specs)?;
        // runc refuses a path that leads through a link.
        let rootfs = inner.rootfs(&container.id).canonicalize();
        let mut config = generate(
            &record,
            &Facts {
                id: &container.id,
                rootfs: &rootfs.doing("find the root file system")?,
                data_dir: &inner.data_dir(&container.id),
                network_dir: &inner.data_dir(&inner.network_owner(&container.id)),
                devices: vendor.add_devices(devices::collect(host)?, &user)?,
                user,
                apparmor,
                netns: inner.joined_netns(&record).or(sandbox.netns),
                joined,
                hostname: record.config.hostname.clone(),
                links: inner.link_environment(container)?,
                recursive_read_only: self.recursive_read_only(&record).await?,
                cgroup_v2: cgroup::is_v2(),
                cgroup_parent: &inner.config.cgroup_parent,
                defaults,
                init: match defaults.has_init(host) {
                    true => Some(init_program(defaults)?),
                    false => None,
                },
            },
        )?;
        vendor.apply(&mut config);
        if !inner.runtimes.is_runc(&host.runtime).await {
            config = blocking(move || {
                keep_source_flags(&mut config).doing("read the flags of the mounts' sources")?;
                Ok(config)
            })
            .await?;
        }
        let parent = cgroup::parent(host, &inner.config.cgroup_parent);
        let in_scope = cgroup::is_managed(parent);
        if in_scope {
            let (signal, seconds) = self.stop_settings(container);
            systemd::put_in_scope(&mut config, parent, &container.id, signal, seconds);
        }
        let bundle = inner.bundle(&container.id);

        // Before the lock, because a plugin may take its time.
        let (log, limits) = self.prepare_log(container).await?;
        let _cgroups = inner.runtimes.cgroups.read().await;
        let binds = record.mounts.iter().filter(|m| m.point.r#type == "bind");
        let sources = binds.map(|m| m.point.source.as_str());
        let held = api_socket::hand_over(&inner.config.api_sockets, sources, &bundle)?;
        let stdin = match (record.config.open_stdin, record.config.stdin_once) {
            (false, _) => Stdin::None,
            (true, true) => Stdin::Once,
            (true, false) => Stdin::Kept,
        };
        let launch = Launch {
            id: &container.id,
            options: Options {
                bundle: bundle.clone(),
                has_terminal: record.config.tty,
                stdin,
                log,
                limits,
                ..Options::default()
            },
            in_scope,
            held: &held,
        };
        let mut monitor =
            launch::container(&inner.runtimes, &host.runtime, &config, &launch).await?;
        let pid = match monitor.pid().await {
            Ok(pid) => pid,
            Err(error) => {
                // A runtime that was killed before it saved its state cannot delete its processes.
                inner.clear_cgroup(&container.id, host).await;
                return Err(Failure::create(error));
            }
        };
        if inner.runtimes.was_created_by_crun(&container.id) {
            let group = cgroup::new_path(parent, &container.id);
            blocking(move || {
                device_filter::attach(&group, &bundle, pid).doing("limit the container's devices")
            })
            .await?;
        }
        let process = Process {
            pid,
            handle: pidfd(pid)?,
            outputs: Mutex::default(),
        };
        if container.with(|record| health::initial(&record.config).is_some()) {
            self.set_ready(container, false).await;
        }
        // The process may look up its own name at once.
        self.announce_names(container).await;
        self.serve_waiting_clients(container, &process)?;
        let started_at = Time::now();
        inner
            .runtimes
            .start(&host.runtime, &container.id, &config, &process.handle)
            .await
            .map_err(Failure::start)?;
        Ok((process, started_at))
    }

    fn serve_waiting_clients(&self, container: &Container, process: &Process) -> Result<()> {
        let clients = std::mem::take(&mut *container.waiting_clients.lock());
        for client in clients {
            process.keep_open(client.output.clone());
            attach::serve(&self.inner.bundle(&container.id), client)?;
        }
        Ok(())
    }

    /// Records that the container runs, publishes the event, and watches for its exit.
    async fn handle_start(&self, container: &Arc<Container>, process: Process, started_at: Time) {
        container.change(|record| record_start(record, process.pid, started_at));
        container.awaits_first_start.store(false, Ordering::SeqCst);
        let process = Arc::new(process);
        *container.process.lock() = Some(process.clone());
        // These clients attached during `runc start`. They get the output from now on, unless the
        // container has exited already.
        if let Err(error) = self.serve_waiting_clients(container, &process) {
            tracing::debug!(container = container.id, %error, "cannot attach a client");
        }
        if !container.with(has_policy) {
            // After a crash, the next daemon sees that the container runs. Only the start time would be lost.
            self.inner.save_soon(container);
        } else if let Err(error) = self.inner.save_record(container, &container.record()).await {
            tracing::error!(id = container.id, %error, "after a power cut, the container may not restart");
        }
        container.phase.send_modify(|phase| phase.running = true);
        self.inner.event(container, "start", &[]);
        self.tend_log(container).await;
        self.watch_exit(container);
        health::spawn(self, container);
    }

    /// Whether the runtime can make read-only binds recursive. An error if it cannot and the container insists on it.
    async fn recursive_read_only(&self, record: &Record) -> Result<bool> {
        let read_only = |m: &&ContainerMount| !m.point.rw && m.point.r#type != "tmpfs";
        let mut read_only = record.mounts.iter().filter(read_only);
        if read_only
            .clone()
            .all(|m| m.submounts == Submounts::Writable)
        {
            return Ok(false);
        }
        let runtime = &record.host_config.runtime;
        let supported = self.inner.runtimes.has_mount_option(runtime, "rro").await;
        if !supported && read_only.any(|m| m.submounts == Submounts::ReadOnly) {
            return Err(Error::system(format!(
                "rro is not supported by runtime {runtime:?}"
            )));
        }
        Ok(supported)
    }

    /// Finds the containers whose PID and IPC namespaces this one joins.
    fn joined_namespaces(&self, record: &Record) -> Result<Joined> {
        let join = |mode: &str, kind: &str| -> Result<Option<i32>> {
            let Some(id) = mode.strip_prefix("container:") else {
                return Ok(None);
            };
            let failed = |why: &str| {
                Error::system(format!(
                    "failed to join {kind} namespace: container {id}{why}"
                ))
            };
            let other = self
                .inner
                .containers
                .find(id)
                .map_err(|_| failed(" does not exist"))?;
            let process = other.process().ok_or_else(|| failed(" is not running"))?;
            if kind == "IPC" && other.with(|r| r.host_config.ipc_mode != "shareable") {
                return Err(failed(
                    ": non-shareable IPC (hint: use IpcMode:shareable for the donor container)",
                ));
            }
            Ok(Some(process.pid))
        };
        Ok(Joined {
            pid: join(&record.host_config.pid_mode, "PID")?,
            ipc: join(&record.host_config.ipc_mode, "IPC")?,
        })
    }
}

pub(super) fn record_start(record: &mut Record, pid: i32, started_at: Time) {
    let state = &mut record.state;
    state.running = true;
    state.paused = false;
    state.restarting = false;
    state.oom_killed = false;
    state.pid = pid;
    state.exit_code = 0;
    state.error.clear();
    state.started_at = started_at;
    state.finished_at = Time::default();
    state.manually_stopped = false;
    state.held = false;
    state.health = health::initial(&record.config);
}
