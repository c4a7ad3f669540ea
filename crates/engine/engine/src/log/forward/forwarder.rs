//! Reads a container's log and sends it to the receiver.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine_types::Result;
use retry::Backoff;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::error::Doing;
use crate::log::changes::Changes;
use crate::log::cursor::{Cursor, Position};
use crate::log::details::Details;
use crate::log::files::LogFiles;
use crate::log::forward::driver::{Driver, Retries};
use crate::log::forward::message::{Message, Unfinished};
use crate::log::forward::plugin::{PluginLog, Run};
use crate::log::forward::receiver::Connection;
use crate::log::line;
use crate::state::container::Phase;

/// Messages are sent together up to this number or this size in bytes.
const MAX_MESSAGES: usize = 1000;
const MAX_SIZE: usize = 256 << 10;

/// Pause before a position that could not be saved is written again.
const SAVE_RETRY: Duration = Duration::from_secs(2);
const LONGEST_WAIT: Duration = Duration::from_secs(30);
/// How long the log of a removed container is still sent.
const AFTER_REMOVAL: Duration = Duration::from_secs(60);

pub(crate) struct Forwarder {
    /// The container's id
    id: String,
    receiver: Receiver,
    cursor: Cursor,
    unfinished: Unfinished,
    /// The container has exited, so a line without a newline at the log's end is complete.
    has_exited: bool,
    /// Read, but not sent yet.
    messages: Vec<Message>,
    /// File with the [`Sent`].
    sent: PathBuf,
    /// The last write of that file has failed.
    unsaved: bool,
}

pub(crate) enum Receiver {
    Socket(Box<Socket>),
    Plugin(Arc<PluginLog>),
}

/// The receiver of a built-in driver.
pub(crate) struct Socket {
    driver: Driver,
    container: Details,
    connection: Option<(Connection, Instant)>,
}

/// How much of the log the receiver has.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Sent<U> {
    position: Position,
    unfinished: U,
}

impl Forwarder {
    /// Goes on where the last forwarder of this log stopped.
    pub async fn new(id: String, receiver: Receiver, files: LogFiles) -> Self {
        let sent = files.path().with_file_name("log-position");
        // If it is damaged, messages are sent twice rather than not at all.
        let stored = std::fs::read(&sent).ok();
        let stored: Option<Sent<Unfinished>> =
            stored.and_then(|text| serde_json::from_slice(&text).ok());
        let Sent {
            position,
            unfinished,
        } = stored.unwrap_or_default();
        let mut cursor = Cursor::new(files, position);
        // Once the file is open, a container that is removed right after its exit loses nothing.
        // After a failure, the first read opens the file and reports the error.
        let _ = cursor.open().await;
        Self {
            id,
            receiver,
            cursor,
            unfinished,
            has_exited: false,
            messages: Vec::new(),
            sent,
            unsaved: false,
        }
    }

    /// Runs until the container has been removed.
    pub async fn run(mut self, mut changes: Changes, mut phase: watch::Receiver<Phase>) {
        let (retries, plugin) = match &self.receiver {
            Receiver::Socket(socket) => (socket.driver.retries, None),
            Receiver::Plugin(plugin) => (Retries::default(), Some(plugin.clone())),
        };
        let mut runs = plugin.as_ref().map(|plugin| plugin.run.subscribe());
        let mut attempts = 0;
        let mut removed_at = None;
        let mut exits = phase.borrow().exits;
        self.has_exited = !phase.borrow().running;
        loop {
            let now = phase.borrow_and_update().clone();
            if now.removed {
                removed_at.get_or_insert_with(Instant::now);
            }
            let gives_up = removed_at.is_some_and(|at| at.elapsed() > AFTER_REMOVAL);
            // Get this before reading. If the container has exited, its last output is sent in this round.
            let run = runs.as_mut().map(|runs| *runs.borrow_and_update());
            self.has_exited |= now.exits != exits || run == Some(Run::Ending);
            exits = now.exits;
            let sent = self.send_all().await;
            let run_changed = async { runs.as_mut()?.changed().await.ok() };
            match sent {
                Ok(()) => {
                    attempts = 0;
                    if run != Some(Run::Going)
                        && let Some(plugin) = &plugin
                    {
                        plugin.close().await;
                    }
                    if removed_at.is_some() {
                        return;
                    }
                    tokio::select! {
                        Ok(()) = changes.changed() => {}
                        Some(()) = run_changed => {}
                        _ = phase.wait_for(|phase| phase.removed || phase.exits != exits) => {}
                        () = tokio::time::sleep(SAVE_RETRY), if self.unsaved => {}
                    }
                }
                Err(_) if gives_up => return,
                Err(error) => {
                    attempts += 1;
                    if attempts == 1 {
                        tracing::warn!(id = self.id, %error, "cannot send the container's log: trying again");
                    }
                    if retries.limit.is_some_and(|limit| attempts > limit) {
                        self.messages.clear();
                        attempts = 0;
                    }
                    let backoff = Backoff::new(retries.wait, LONGEST_WAIT);
                    let doublings = attempts.clamp(1, 10) - 1;
                    tokio::select! {
                        () = tokio::time::sleep(backoff.after(doublings).exact_pause()) => {}
                        Some(()) = run_changed => {}
                    }
                }
            }
        }
    }

    /// Sends everything that is in the log.
    async fn send_all(&mut self) -> Result<()> {
        loop {
            self.read().await?;
            if self.messages.is_empty() {
                if self.unsaved {
                    self.save();
                }
                return Ok(());
            }
            match &mut self.receiver {
                Receiver::Socket(socket) => socket.send(&self.messages).await?,
                Receiver::Plugin(plugin) => plugin.send(&self.messages).await?,
            }
            self.messages.clear();
            self.save();
        }
    }

    async fn read(&mut self) -> Result<()> {
        let mut size: usize = self.messages.iter().map(|message| message.text.len()).sum();
        while self.messages.len() < MAX_MESSAGES && size < MAX_SIZE {
            if self.cursor.take_skipped() {
                tracing::warn!(
                    id = self.id,
                    "lines of the container's log were rotated away before they were sent"
                );
            }
            let Some(record) = self.cursor.next().await? else {
                if std::mem::take(&mut self.has_exited) {
                    self.unfinished.finish(&mut self.messages)?;
                }
                break;
            };
            if let Some(record) = line::parse(record) {
                size += record.text.len();
                self.unfinished.add(&record, &mut self.messages)?;
            }
        }
        Ok(())
    }

    fn save(&mut self) {
        let sent = Sent {
            position: self.cursor.position(),
            unfinished: &self.unfinished,
        };
        let saved = write(&self.sent, &sent);
        self.unsaved = saved.is_err();
        if let Err(error) = saved {
            // The container was removed, or the disk is full. In the worst case, messages are sent twice.
            tracing::debug!(%error, "failed to save how much of a log was sent");
        }
    }
}

impl Receiver {
    pub fn socket(driver: Driver, container: Details) -> Self {
        Self::Socket(Box::new(Socket {
            driver,
            container,
            connection: None,
        }))
    }
}

impl Socket {
    /// After a failure, the next call connects again.
    async fn send(&mut self, messages: &[Message]) -> Result<()> {
        let Driver {
            address,
            format,
            timeout: patience,
            reconnect,
            ..
        } = &self.driver;
        let packets = format.encode(messages, &self.container)?;
        let is_old = |since: &Instant| reconnect.is_some_and(|after| since.elapsed() > after);
        let (mut connection, since) = match self.connection.take() {
            Some((connection, since)) if !is_old(&since) => (connection, since),
            _ => {
                let connected = timeout(*patience, address.connect()).await;
                let connected = connected.doing("connect to the receiver")?;
                let connection = connected.doing(format!("connect to {address}"))?;
                (connection, Instant::now())
            }
        };
        let sent = timeout(*patience, connection.send(&packets)).await;
        let sent = sent.doing(format!("send to {address}"))?;
        sent.doing(format!("send to {address}"))?;
        self.connection = Some((connection, since));
        Ok(())
    }
}

/// Replaces the file as a whole.
fn write(path: &Path, value: &impl Serialize) -> std::io::Result<()> {
    disk::replace_file(
        path,
        &serde_json::to_vec(value)?,
        0o600,
        disk::Survives::Crash,
    )
}
