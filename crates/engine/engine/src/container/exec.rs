//! `docker exec`: more processes in a running container, each with its own monitor.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine_types::container::ExecOptions;
use engine_types::{Error, Result};
use monitor::{Options, Stdin};
use serde_json::{Value, json};

use crate::container::launch;
use crate::container::user::resolve_user;
use crate::container::validate::check_program;
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::files::directory::remove_dir;
use crate::runtime::attach::{self, Listener};
use crate::runtime::bundle::UNKNOWN_EXIT;
use crate::runtime::failure::Failure;
use crate::runtime::monitor::{Launch, Started};
use crate::spec::environment::{environment, merge_env};
use crate::spec::security::no_new_privileges;
use crate::spec::user::User;
use crate::spec::{capabilities, resources};
use crate::state::container::Container;
use crate::state::exec::Exec;
use crate::streams::{Attached, Client, Output, StdStream};

/// How long a resize waits for a process that is being started.
const START_TIMEOUT: Duration = Duration::from_secs(10);

impl Engine {
    pub async fn exec_create(&self, id: &str, options: ExecOptions) -> Result<String> {
        let container = self.inner.containers.find(id)?;
        check_running(&container)?;
        if options.cmd.as_ref().is_none_or(Vec::is_empty) {
            return Err(Error::invalid("No exec command specified"));
        }
        check_program(options.cmd.as_deref().unwrap_or_default())?;
        if !options.user.is_empty() {
            find_user(&container, &options.user).await?;
        }
        let id = engine_types::id::random()?;
        let exec = Arc::new(Exec::new(id, container.id.clone(), options));
        container.unless_deleted(|_| self.inner.execs.insert(exec.clone()))?;
        let event = format!("exec_create: {}", exec.command());
        self.inner
            .event(&container, &event, &[("execID", exec.id.clone())]);
        Ok(exec.id.clone())
    }

    /// Reserves an exec for its one start. Fails if it cannot start now.
    pub fn exec_claim(&self, exec: &str) -> Result<ClaimedExec> {
        let exec = self.inner.execs.find(exec)?;
        let container = self.inner.containers.find(&exec.container)?;
        check_running(&container)?;
        if !exec.claim() {
            return Err(Error::conflict(format!(
                "exec command {} has already run",
                exec.id
            )));
        }
        Ok(ClaimedExec {
            engine: self.clone(),
            container,
            exec,
        })
    }

    /// Starts the process.
    async fn start_exec(
        &self,
        container: &Arc<Container>,
        exec: &Arc<Exec>,
        terminal: Option<Terminal>,
        client: Option<Client>,
    ) -> Result<Started, Failure> {
        let tty = terminal.is_some();
        let spec = std::fs::read(self.inner.bundle(&container.id).join("config.json"));
        let spec = spec.doing("read the container's configuration")?;
        let spec: Value =
            serde_json::from_slice(&spec).doing("read the container's configuration")?;
        let process = self.process_spec(container, &spec, exec, terminal).await?;
        let bundle = self.exec_bundle(exec);
        std::fs::create_dir_all(&bundle).doing("create the exec's directory")?;
        let process = serde_json::to_vec(&process).doing("encode the process")?;
        std::fs::write(bundle.join("process.json"), process).doing("write the process")?;
        let runtime = container.with(|record| record.host_config.runtime.clone());
        let is_runc = self.inner.runtimes.is_runc(&runtime).await;
        let oom_score = container.with(|record| record.host_config.oom_score_adj);
        let requests = Listener::bind(&bundle)?;
        if let Some(client) = client {
            attach::serve(&bundle, client)?;
        }
        let launch = Launch {
            id: &container.id,
            options: Options {
                bundle,
                is_exec: true,
                has_terminal: tty,
                stdin: if exec.options.attach_stdin {
                    Stdin::Once
                } else {
                    Stdin::None
                },
                oom_score: (!is_runc).then_some(oom_score),
                ..Options::default()
            },
            in_scope: false,
            held: &[],
        };
        let mut started =
            launch::exec(&self.inner.runtimes, &runtime, &spec, &launch, requests).await?;
        let pid = started.pid().await.map_err(Failure::exec)?;
        exec.set_running(pid);
        let event = format!("exec_start: {}", exec.command());
        self.inner
            .event(container, &event, &[("execID", exec.id.clone())]);
        Ok(started)
    }

    /// Waits in the background for the end of a process, or records that it did not start.
    fn watch_exec(
        &self,
        container: &Arc<Container>,
        exec: &Arc<Exec>,
        started: Result<Started, Failure>,
        output: Option<Output>,
    ) -> Result<()> {
        let bundle = self.exec_bundle(exec);
        let mut started = match started {
            Ok(started) => started,
            Err(failure) => {
                remove_dir(&bundle);
                let is_shortage = container.with(|r| failure.is_shortage(&r.host_config.resources));
                exec.set_ended(failure.exit_code, is_shortage);
                return Err(failure.error);
            }
        };
        let (engine, container, exec) = (self.clone(), container.clone(), exec.clone());
        boxed::spawn(async move {
            let reported = started.exit_code().await;
            let code = reported.unwrap_or(UNKNOWN_EXIT);
            exec.set_ended(code, reported.is_none());
            remove_dir(&bundle);
            let attributes = [("execID", exec.id.clone()), ("exitCode", code.to_string())];
            engine.inner.event(&container, "exec_die", &attributes);
            drop(output);
        });
        Ok(())
    }

    /// `process.json` for the runtime.
    async fn process_spec(
        &self,
        container: &Container,
        spec: &Value,
        exec: &Exec,
        terminal: Option<Terminal>,
    ) -> Result<Value> {
        let record = container.record();
        let options = &exec.options;
        let user = match options.user.as_str() {
            "" => record.config.user.clone(),
            user => user.to_owned(),
        };
        let user = find_user(container, &user).await?;
        let mut host = record.host_config.clone();
        if options.privileged {
            host.privileged = true;
            self.inner.leave_network_to(&container.id, &host).await?;
        }
        let config = self.inner.runtimes.config.load_full();
        let defaults = &config.defaults;
        let capabilities = capabilities::effective(&host)?;
        let links = self.inner.link_environment(container).unwrap_or_default();
        let mut env = environment(&record, &record.config.hostname, &links);
        if terminal.is_some() && !record.config.tty {
            env.push("TERM=xterm".to_owned());
        }
        merge_env(&mut env, options.env.as_deref().unwrap_or_default());
        let cwd = [&options.working_dir, &record.config.working_dir]
            .into_iter()
            .find(|dir| !dir.is_empty())
            .map_or("/", String::as_str);
        let mut process = json!({
            "terminal": terminal.is_some(),
            "user": user.spec(),
            "args": options.cmd,
            "env": env,
            "cwd": cwd,
            "capabilities": capabilities::sets(&capabilities),
            "noNewPrivileges": no_new_privileges(&record.host_config, defaults),
            "oomScoreAdj": record.host_config.oom_score_adj,
        });
        // That of the running process, which an earlier release may have started without one.
        if let Some(profile) = spec["process"].get("apparmorProfile") {
            process["apparmorProfile"] = profile.clone();
        }
        let size = terminal.and_then(|terminal| terminal.size.or(options.console_size.clone()));
        if let Some([height, width]) = size.as_deref() {
            process["consoleSize"] = json!({"height": height, "width": width});
        }
        let limits = resources::rlimits(&record.host_config.resources, &defaults.ulimits);
        if !limits.is_empty() {
            process["rlimits"] = json!(limits);
        }
        Ok(process)
    }

    pub async fn exec_resize(&self, exec: &str, height: u16, width: u16) -> Result<()> {
        let exec = self.inner.execs.find(exec)?;
        check_running(&*self.inner.containers.find(&exec.container)?)?;
        // Clients resize as soon as their request to start is answered, which is before the process runs.
        if !exec.is_running_soon(START_TIMEOUT).await {
            return Err(Error::conflict(format!("exec {} is not running", exec.id)));
        }
        attach::resize(&self.exec_bundle(&exec), height, width)
    }

    /// `ExecInspect`, `ProcessConfig` and the flags that Docker shows.
    pub async fn exec_inspect(&self, exec: &str) -> Result<Value> {
        let exec = self.inner.execs.find(exec)?;
        self.inner.containers.find(&exec.container)?;
        let state = exec.state();
        let options = &exec.options;
        let command = options.cmd.clone().unwrap_or_default();
        let (entrypoint, arguments) = command
            .split_first()
            .map_or(("", &[][..]), |(first, rest)| (first, rest));
        let mut process = json!({
            "tty": options.tty,
            "entrypoint": entrypoint,
            "arguments": arguments,
            "privileged": options.privileged,
        });
        if !options.user.is_empty() {
            process["user"] = json!(options.user);
        }
        Ok(json!({
            "ID": exec.id,
            // Clients ask as soon as their request to start is answered, which is before the process runs.
            "Running": state.claimed && state.exit_code.is_none(),
            "ExitCode": state.exit_code,
            "ProcessConfig": process,
            "OpenStdin": options.attach_stdin,
            "OpenStderr": options.attach_stderr,
            "OpenStdout": options.attach_stdout,
            "CanRemove": state.exit_code.is_some(),
            "ContainerID": exec.container,
            "DetachKeys": options.detach_keys,
            "Pid": state.pid,
        }))
    }

    fn exec_bundle(&self, exec: &Exec) -> PathBuf {
        self.inner
            .bundle(&exec.container)
            .join("exec")
            .join(&exec.id[..16])
    }
}

/// The terminal of an exec.
#[derive(Default)]
struct Terminal {
    /// Height and width; `None` for the size that the exec was created with.
    size: Option<Vec<u64>>,
}

/// An exec that its holder, and nobody else, can start.
pub struct ClaimedExec {
    engine: Engine,
    container: Arc<Container>,
    exec: Arc<Exec>,
}

impl ClaimedExec {
    pub fn detach_keys(&self) -> &str {
        &self.exec.options.detach_keys
    }

    /// Starts the process without attaching to it.
    pub async fn start_detached(self) -> Result<()> {
        let Self {
            engine,
            container,
            exec,
        } = self;
        let terminal = exec.options.tty.then(Terminal::default);
        let started = engine.start_exec(&container, &exec, terminal, None).await;
        engine.watch_exec(&container, &exec, started, None)
    }

    /// Starts the process and attaches to it. The streams end when the process has ended and its exit code is known. As in
    /// Docker, the error of a failed start arrives as output.
    pub async fn start(self, tty: bool, size: Option<Vec<u64>>) -> Attached {
        let Self {
            engine,
            container,
            exec,
        } = self;
        let options = &exec.options;
        let tty = tty || options.tty;
        let (attached, client) = Client::new(
            tty,
            options.attach_stdin,
            options.attach_stdout,
            options.attach_stderr,
            false,
        );
        let output = client.output.clone();
        let terminal = tty.then_some(Terminal { size });
        let started = engine
            .start_exec(&container, &exec, terminal, Some(client))
            .await;
        if let Err(error) = engine.watch_exec(&container, &exec, started, Some(output.clone())) {
            // This cannot fail: the channel is empty and its receiver is `attached`.
            let _ = output.try_send((StdStream::Stdout, Bytes::from(format!("{error}\r\n"))));
        }
        attached
    }
}

/// Looks up a user in the running container's `passwd` and `group`.
async fn find_user(container: &Container, user: &str) -> Result<User> {
    let process = container.running()?;
    let groups = container.with(|record| record.host_config.group_add.clone());
    let user = user.to_owned();
    blocking(move || resolve_user(&process.open_root()?, &user, &groups.unwrap_or_default())).await
}

fn check_running(container: &Container) -> Result<()> {
    let state = container.with(|record| record.state.clone());
    if state.restarting {
        return Err(Error::conflict(format!(
            "container {} is restarting, wait until the container is running",
            container.id
        )));
    }
    container.running()?;
    if state.paused {
        return Err(Error::conflict(format!(
            "container {} is paused, unpause the container before exec",
            container.id
        )));
    }
    Ok(())
}
