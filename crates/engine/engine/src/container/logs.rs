//! A container's log: written, rotated, and read by `docker logs` and `docker attach`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine_types::container::LogConfig;
use engine_types::{Error, ErrorKind, Result};
use monitor::log_files::Limits;
use tokio::sync::{mpsc, oneshot};

use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::log::config::{self, retention, unknown_driver};
use crate::log::details::Details;
use crate::log::forward::forwarder::{Forwarder, Receiver};
use crate::log::forward::journald::check_host as check_journald;
use crate::log::reader::{LogOptions, LogReader};
use crate::log::upkeep;
use crate::model::log_drivers::is_log_plugin;
use crate::model::log_options::Options;
use crate::model::record::Record;
use crate::runtime::{attach, conmon};
use crate::state::container::Container;
use crate::streams::{Attached, Client, StdStream};

impl Engine {
    pub async fn logs(&self, id: &str, options: LogOptions) -> Result<Attached> {
        if !options.stdout && !options.stderr {
            return Err(Error::invalid(
                "Bad parameters: you must choose at least one stream",
            ));
        }
        let container = self.inner.containers.find(id)?;
        if !self.has_readable_log(&container).await? {
            return Err(Error::not_implemented(
                "configured logging driver does not support reading",
            ));
        }
        self.follow_log(&container, options).await
    }

    /// Names the containers whose logs have no limit only because Docker or an older release has created them.
    pub fn unlimited_logs(&self) -> Vec<String> {
        let name_if_unlimited = |record: &Record| {
            let is_unlimited = record.log_config() != record.host_config.log_config;
            is_unlimited.then(|| record.name.trim_prefix('/').to_owned())
        };
        let all = self.inner.containers.all().into_iter();
        let mut names = Vec::from_iter(all.filter_map(|own| own.with(name_if_unlimited)));
        names.sort();
        names
    }

    /// Whether `docker logs` works. Docker reads from a plugin that supports it, so `cache-disabled` does not count then.
    async fn has_readable_log(&self, container: &Container) -> Result<bool> {
        if container.with(Record::keeps_readable_log) {
            return Ok(true);
        }
        let driver = container.with(|record| record.host_config.log_config.r#type.clone());
        if !is_log_plugin(&driver) {
            return Ok(false);
        }
        let plugin = self.inner.plugin_logs.driver(&driver).await;
        // The client must not take a missing plugin for a missing container.
        let plugin = plugin.map_err(|error| Error::system(error.message))?;
        plugin.reads_logs().await
    }

    /// Checks that the log plugin of a new container is there, be it its own choice or the daemon's default.
    pub(crate) async fn check_log_plugin(&self, log: &LogConfig) -> Result<()> {
        let config = self.config();
        let name = if log.r#type.is_empty() {
            &config.defaults.log.r#type
        } else {
            &log.r#type
        };
        if !is_log_plugin(name) {
            return Ok(());
        }
        match self.inner.plugin_logs.driver(name).await {
            Err(error) if error.kind == ErrorKind::NotFound => {
                Err(Error::invalid(error.message).context(unknown_driver(name)))
            }
            found => found.map(drop),
        }
    }

    async fn follow_log(
        &self,
        container: &Arc<Container>,
        options: LogOptions,
    ) -> Result<Attached> {
        let tty = container.with(|record| record.config.tty);
        let (output, receive) = mpsc::channel(64);
        let files = self.inner.log_files(container);
        // Watch before reading, so that no change in between is missed.
        let changes = match (options.follow, files.path().parent()) {
            (true, Some(folder)) => Some(self.inner.logs.watch(folder).await?),
            _ => None,
        };
        let mut details = String::new();
        if options.details {
            let record = container.record();
            let log = Options::new(&record.host_config.log_config);
            details = Details::new(&container.id, &record, log, "")?.text() + " ";
        }
        let reader = LogReader::new(files, options, details, changes);
        let phase = container.phase.subscribe();
        let container = container.clone();
        boxed::spawn(async move {
            if let Err(error) = reader.run(phase, &output).await {
                tracing::warn!(id = container.id, %error, "failed to read the container's log");
                let text = format!("cannot read the log: {error}");
                // This fails if the client has gone.
                let _ = output.send((StdStream::DaemonError, text.into())).await;
            }
        });
        Ok(Attached {
            tty,
            output: receive,
            stdin: None,
        })
    }

    /// Looks after the log of a container that has just started: compresses its older files, and sends it to the log
    /// driver's receiver.
    pub(crate) async fn tend_log(&self, container: &Arc<Container>) {
        self.keep_log_small(container);
        if let Err(error) = self.forward_log(container).await {
            tracing::error!(id = container.id, %error, "failed to send the container's log");
        }
    }

    fn keep_log_small(&self, container: &Arc<Container>) {
        let log = container.with(Record::log_config);
        let Some(kept) = retention(&log)
            .ok()
            .flatten()
            .filter(|_| log.r#type != "none")
        else {
            return;
        };
        let bundle = self.inner.bundle(&container.id);
        let has_conmon = conmon::is_in(&bundle);
        if !kept.compress && !has_conmon {
            return;
        }
        let inner = self.inner.clone();
        let files = inner.log_files(container);
        let id = container.id.clone();
        let mut phase = container.phase.subscribe();
        let exits = phase.borrow_and_update().exits;
        boxed::spawn(async move {
            let changes = match inner.logs.watch(&inner.data_dir(&id)).await {
                Ok(changes) => changes,
                Err(error) => {
                    return tracing::warn!(id, %error, "failed to look after the container's log");
                }
            };
            // The engine's databases stay open for as long as it has a handle.
            drop(inner);
            tokio::select! {
                () = upkeep::compress(files.clone(), changes.clone()), if kept.compress => {}
                () = upkeep::rotate(files.clone(), changes, kept, bundle), if has_conmon => {}
                _ = phase.wait_for(|phase| phase.exits != exits) => {}
            }
            // A short run may have filled a file since the last look.
            if kept.compress
                && let Err(error) =
                    blocking(move || files.compress_old().doing("compress the log")).await
            {
                tracing::debug!(id, %error, "the container's last files stay as they are");
            }
        });
    }

    /// Sends the container's log to the log driver's receiver until the container is removed.
    pub(crate) async fn forward_log(&self, container: &Arc<Container>) -> Result<()> {
        let record = container.record();
        let log = &record.host_config.log_config;
        let driver = config::receiver(log)?;
        let forwards = driver.is_some() || is_log_plugin(&log.r#type);
        // The caller has the container's lock, or the daemon is starting.
        if !forwards || container.forwards_log.load(Ordering::Relaxed) {
            return Ok(());
        }
        let inner = self.inner.clone();
        let id = container.id.clone();
        let changes = inner.logs.watch(&inner.data_dir(&id)).await?;
        let receiver = match driver {
            Some(driver) => {
                // A start refuses invalid options, but the container may have run since before an upgrade.
                let details = |log| Details::new(&id, &record, Options::new(log), "{{.ID}}");
                let defaults = LogConfig::default();
                let details = details(log).or_else(|error| {
                    tracing::warn!(id, %error, "sending the log with the default tag, and without labels and variables: recreate the container");
                    details(&defaults)
                })?;
                Receiver::socket(driver, details)
            }
            None => Receiver::Plugin(inner.plugin_logs.add(container, &inner.data_dir(&id))),
        };
        let files = inner.log_files(container);
        let forwarder = Forwarder::new(id.clone(), receiver, files).await;
        container.forwards_log.store(true, Ordering::Relaxed);
        let phase = container.phase.subscribe();
        let inner = Arc::downgrade(&inner);
        boxed::spawn(async move {
            forwarder.run(changes, phase).await;
            if let Some(inner) = inner.upgrade() {
                inner.plugin_logs.remove(&id);
            }
        });
        Ok(())
    }

    pub async fn attach(
        &self,
        id: &str,
        stdin: bool,
        stdout: bool,
        stderr: bool,
        logs: bool,
        stream: bool,
    ) -> Result<Attached> {
        let container = self.inner.containers.find(id)?;
        let (config, paused, restarting) = container.with(|record| {
            (
                record.config.clone(),
                record.state.paused,
                record.state.restarting,
            )
        });
        if paused {
            return Err(Error::conflict(format!(
                "container {} is paused, unpause the container before attach",
                container.id
            )));
        }
        if restarting {
            return Err(Error::conflict(format!(
                "container {} is restarting, wait until the container is running",
                container.id
            )));
        }
        let stdin = stdin && stream && config.open_stdin;
        let options = LogOptions {
            stdout,
            stderr,
            ..LogOptions::default()
        };
        let mut attached = if logs && self.has_readable_log(&container).await? {
            if stream {
                self.connect_after_log(&container, stdin, options)?
            } else {
                self.follow_log(&container, options).await?
            }
        } else if stream {
            self.connect(&container, stdin, (stdout, stderr), None)?
        } else {
            Attached {
                tty: false,
                output: mpsc::channel(1).1,
                stdin: None,
            }
        };
        attached.tty = config.tty;
        self.inner.event(&container, "attach", &[]);
        Ok(attached)
    }

    /// Sends the log and then the live output, without gap or overlap. The log alone would hold a prompt back until its line ends.
    fn connect_after_log(
        &self,
        container: &Arc<Container>,
        stdin: bool,
        mut options: LogOptions,
    ) -> Result<Attached> {
        let now = jiff::Timestamp::now();
        let (tell, end_of_log) = oneshot::channel();
        let mut attached = self.connect(
            container,
            stdin,
            (options.stdout, options.stderr),
            Some(tell),
        )?;
        let (client, output) = mpsc::channel(1);
        let live = std::mem::replace(&mut attached.output, output);
        let engine = self.clone();
        let container = container.clone();
        boxed::spawn(async move {
            let copy = async {
                let end = end_of_log.await.unwrap_or(now);
                options.until = Some((end.as_second(), end.subsec_nanosecond()));
                let past = engine.follow_log(&container, options).await;
                drop(engine);
                for mut part in past.map(|past| past.output).into_iter().chain([live]) {
                    while let Some(piece) = part.recv().await {
                        // The other branch ends the task when the client has gone.
                        let _ = client.send(piece).await;
                    }
                }
            };
            tokio::select! {
                () = copy => {}
                () = client.closed() => {}
            }
        });
        Ok(attached)
    }

    /// Attaches to the running container or, if it is not running, to its next run.
    fn connect(
        &self,
        container: &Arc<Container>,
        stdin: bool,
        (stdout, stderr): (bool, bool),
        end_of_log: Option<oneshot::Sender<jiff::Timestamp>>,
    ) -> Result<Attached> {
        let config = container.with(|record| record.config.clone());
        // With `StdinOnce`, a conmon closes the container's stdin when any client disconnects. A client without stdin must not
        // cause that, so its connection stays open.
        let linger = config.open_stdin && config.stdin_once && !stdin;
        let (attached, mut client) = Client::new(config.tty, stdin, stdout, stderr, linger);
        let mut waiting = container.waiting_clients.lock();
        if let Some(process) = container.process() {
            drop(waiting);
            process.keep_open(client.output.clone());
            client.end_of_log = end_of_log;
            attach::serve(&self.inner.bundle(&container.id), client)?;
        } else {
            waiting.retain(|other| !other.output.is_closed());
            waiting.push(client);
        }
        Ok(attached)
    }

    /// Creates the log, and tells the monitor where to write it, and how much of it to keep.
    pub(crate) async fn prepare_log(
        &self,
        container: &Arc<Container>,
    ) -> Result<(Option<PathBuf>, Option<Limits>)> {
        let record = container.record();
        let log = &record.host_config.log_config;
        if log.r#type == "none" {
            return Ok((None, None));
        }
        let failed = |error: Error| error.context("failed to initialize logging driver");
        if log.r#type == "journald" {
            check_journald().map_err(failed)?;
        }
        let files = self.inner.log_files(container);
        let path = files.path().to_owned();
        blocking(move || files.prepare().doing("create the log")).await?;
        if is_log_plugin(&log.r#type) {
            self.forward_log(container).await.map_err(failed)?;
            let begun = self.inner.plugin_logs.begin_run(&container.id).await;
            // The client must not take a missing plugin for a missing container.
            begun.map_err(|error| failed(Error::system(error.message)))?;
        } else {
            // The tag may be a template that cannot be executed.
            let details =
                Details::new(&container.id, &record, Options::new(log), "").map_err(failed)?;
            if log.r#type == "json-file"
                && let Some(attributes) = details.json().map_err(failed)?
            {
                let file = self
                    .inner
                    .bundle(&container.id)
                    .join(monitor::file::LOG_ATTRIBUTES);
                std::fs::write(file, attributes).doing("write the log's attributes")?;
            }
        }
        let kept = retention(&record.log_config())?;
        Ok((Some(path), kept.map(|kept| kept.limits)))
    }
}
