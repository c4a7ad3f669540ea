//! Log drivers that are plugins.
//!
//! A stream is one FIFO, from `StartLogging` to `StopLogging`. Each run of a container opens one, and so does its forwarder
//! when it has lines and no stream: after a restart of the plugin or of the daemon.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::Survives;
use engine_types::{Error, Result};
use parking_lot::Mutex;
use plugin_client::{LogDriver, LogEntry, LogInfo, LogPart, Plugins};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::error::Doing;
use crate::log::forward::fifo::Fifo;
use crate::log::forward::message::Message;
use crate::model::log_options::CACHE;
use crate::state::container::Container;

/// The longest time that a container's start or exit waits for the plugin to take earlier lines.
const DRAIN: Duration = Duration::from_secs(2);
/// A plugin that reads nothing for so long is reported. It loses the log of a removed container then.
const STALL: Duration = Duration::from_secs(30);

/// The logs that go to plugins.
pub(crate) struct PluginLogs {
    plugins: Arc<Plugins>,
    /// By the container's id, while its forwarder runs.
    logs: Mutex<BTreeMap<String, Arc<PluginLog>>>,
}

/// One container's log on its way to a plugin.
pub(crate) struct PluginLog {
    plugins: Arc<Plugins>,
    name: String,
    container: Arc<Container>,
    /// File with the name of the FIFO for which `StopLogging` is still due.
    record: PathBuf,
    stream: tokio::sync::Mutex<Option<Fifo>>,
    pub run: watch::Sender<Run>,
}

/// Whether the container needs a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Run {
    /// The container starts or runs.
    Going,
    /// It has exited, and the plugin may lack its last lines.
    Ending,
    Ended,
}

impl PluginLogs {
    pub fn new(plugins: Arc<Plugins>) -> Self {
        Self {
            plugins,
            logs: Mutex::default(),
        }
    }

    pub async fn driver(&self, name: &str) -> Result<LogDriver> {
        find(&self.plugins, name).await
    }

    /// `folder` is the container's own.
    pub fn add(&self, container: &Arc<Container>, folder: &Path) -> Arc<PluginLog> {
        let run = container.process().map_or(Run::Ended, |_| Run::Going);
        let log = Arc::new(PluginLog {
            plugins: self.plugins.clone(),
            name: container.with(|record| record.host_config.log_config.r#type.clone()),
            container: container.clone(),
            record: folder.join("log-stream"),
            stream: tokio::sync::Mutex::default(),
            run: watch::Sender::new(run),
        });
        self.logs.lock().insert(container.id.clone(), log.clone());
        log
    }

    pub fn remove(&self, id: &str) {
        self.logs.lock().remove(id);
    }

    fn get(&self, id: &str) -> Option<Arc<PluginLog>> {
        self.logs.lock().get(id).cloned()
    }

    /// Opens the stream of a container that is about to start, if its log goes to a plugin.
    pub async fn begin_run(&self, id: &str) -> Result<()> {
        let Some(log) = self.get(id) else {
            return Ok(());
        };
        log.run.send_replace(Run::Going);
        // Otherwise the forwarder is busy with an earlier run, and goes on with this one.
        if let Ok(mut stream) = timeout(DRAIN, log.stream.lock()).await
            && stream.is_none()
        {
            *stream = Some(log.open().await?);
        }
        Ok(())
    }

    /// Gives the plugin a moment to read the last lines, so that it has them when the exit is reported.
    pub async fn end_run(&self, id: &str) {
        let Some(log) = self.get(id) else {
            return;
        };
        if log.change(Run::Going, Run::Ending) {
            let mut run = log.run.subscribe();
            let _ = timeout(DRAIN, run.wait_for(|run| *run == Run::Ended)).await;
        }
    }
}

async fn find(plugins: &Plugins, name: &str) -> Result<LogDriver> {
    let found = plugins.log_driver(name).await;
    found.map_err(|error| error.context(format!("error looking up logging plugin {name}")))
}

impl PluginLog {
    /// Sends messages, and waits until the plugin has read them. A slow plugin keeps its stream: a new one would not
    /// make it faster, and would repeat lines.
    pub async fn send(&self, messages: &[Message]) -> Result<()> {
        let mut bytes = Vec::new();
        for message in messages {
            entry(message).append_to(&mut bytes)?;
        }
        let mut stream = self.stream.lock().await;
        let fifo = match stream.take() {
            Some(fifo) => fifo,
            None => self.open().await?,
        };
        let mut has_warned = false;
        let on_stall = |waited| {
            if waited > STALL && self.container.phase.borrow().removed {
                return Err(std::io::Error::other("it does not read"));
            }
            if waited > STALL && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    id = self.container.id,
                    plugin = self.name,
                    "the log plugin does not read: the container's log waits in its files"
                );
            }
            Ok(())
        };
        let sent = fifo.send(&bytes, on_stall).await;
        if let Err(error) = sent {
            self.stop(Some(fifo)).await;
            return Err(error).doing(format!("send to log plugin {}", self.name));
        }
        *stream = Some(fifo);
        Ok(())
    }

    /// Closes the stream unless the container has started again. The plugin has all lines.
    pub async fn close(&self) {
        let mut stream = self.stream.lock().await;
        if *self.run.borrow() != Run::Going {
            self.stop(stream.take()).await;
            self.change(Run::Ending, Run::Ended);
        }
    }

    /// Returns whether the run was at `from`.
    fn change(&self, from: Run, to: Run) -> bool {
        self.run.send_if_modified(|run| {
            let is_changed = *run == from;
            if is_changed {
                *run = to;
            }
            is_changed
        })
    }

    async fn open(&self) -> Result<Fifo> {
        let driver = find(&self.plugins, &self.name).await?;
        self.stop(None).await;
        let name = engine_types::id::random()?;
        let path = Path::new(LogDriver::FOLDER).join(&name);
        let created = Fifo::create(driver.root(), &path);
        let mut fifo = created.doing(format!("create a FIFO for log plugin {}", self.name))?;
        // This fails on a full disk, and for a removed container. Only a crash would then leave the stream open.
        let _ = disk::replace_file(&self.record, name.as_bytes(), 0o600, Survives::Crash);
        if let Err(error) = driver.start(&path, &self.info()).await {
            self.forget();
            return Err(error.context(format!("error creating logger: plugin {}", self.name)));
        }
        fifo.accepted = Instant::now();
        Ok(fifo)
    }

    /// Ends a stream or, with `None`, the one that an earlier daemon has left.
    async fn stop(&self, fifo: Option<Fifo>) {
        let name = match &fifo {
            Some(fifo) => Some(fifo.name().to_owned()),
            None => std::fs::read_to_string(&self.record).ok().map(Into::into),
        };
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return;
        };
        let path = Path::new(LogDriver::FOLDER).join(name);
        let stopped = async {
            let driver = find(&self.plugins, &self.name).await?;
            Fifo::remove(driver.root(), &path);
            driver.stop(&path).await?;
            Ok::<_, Error>(())
        };
        if let Err(error) = stopped.await {
            // A plugin that has restarted does not know the stream. Any other sees the end of the FIFO.
            tracing::debug!(id = self.container.id, plugin = self.name, %error, "failed to stop the log plugin's stream");
        }
        self.forget();
    }

    fn forget(&self) {
        // At worst, the plugin gets `StopLogging` twice.
        let _ = std::fs::remove_file(&self.record);
    }

    fn info(&self) -> LogInfo {
        let record = self.container.record();
        let mut argv = record.argv().into_iter();
        let mut config = record.host_config.log_config.config.unwrap_or_default();
        // These limit the engine's buffer, and some plugins refuse options that they do not know.
        config.retain(|name, _| !CACHE.contains(&name.as_str()));
        LogInfo {
            config,
            container_id: self.container.id.clone(),
            container_name: format!("/{}", record.name),
            container_entrypoint: argv.next().unwrap_or_default(),
            container_args: argv.collect(),
            container_image_id: record.image_id,
            container_image_name: record.config.image,
            container_created: record.created.as_str().to_owned(),
            container_env: record.config.env.unwrap_or_default(),
            container_labels: record.config.labels.unwrap_or_default(),
            log_path: "",
            daemon_name: "docker",
        }
    }
}

fn entry(message: &Message) -> LogEntry {
    let nanoseconds = message.timestamp().as_nanosecond();
    LogEntry {
        source: message.source().to_owned(),
        time_nano: nanoseconds.try_into().unwrap_or_default(),
        line: message.text.clone(),
        partial: message.part.is_some(),
        part: message.part.as_ref().map(|part| LogPart {
            last: part.last,
            id: part.id.clone(),
            ordinal: part.ordinal,
        }),
    }
}
