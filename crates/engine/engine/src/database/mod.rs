//! The engine's database: containers, images and their names. One thread writes it.
//!
//! It is read once, at start. After that, the state in memory is authoritative. Writes that arrive during a commit are
//! combined in the next one, so that creating twenty containers at once takes a few syncs instead of twenty.

use std::path::Path;
use std::sync::mpsc;

use disk::{Change, Database, Format, Options, RetryingDatabase, Table};
use engine_types::{Error, Result};
use tokio::sync::oneshot;

use crate::error::Doing;
use crate::model::image::Image;
use crate::model::record::Record;

#[cfg(test)]
mod tests;

/// The file's name in the data root.
pub(crate) const STORE: &str = "engine.redb";

/// Returns the options of that file. Its format stands for the whole data root: in format 2, logs, monitors and the directories of
/// volumes have other names, which a daemon of format 1 would not find. The tables are the same.
pub fn database_options() -> Options {
    let format = Format {
        current: 2,
        ..Format::FIRST
    };
    Options {
        format,
        ..Options::default()
    }
}

/// Container id to record.
pub(crate) const CONTAINERS: Table = Table::new("containers");
/// `sha256:…` to image.
pub(crate) const IMAGES: Table = Table::new("images");
/// `repository:tag` to an image's id.
pub(crate) const REFERENCES: Table = Table::new("references");

/// A row to set, or to delete when `value` is `None`.
pub(crate) struct Write {
    pub table: Table,
    pub key: String,
    pub value: Option<Vec<u8>>,
}

impl Write {
    pub fn container(id: &str, record: &Record) -> Result<Self> {
        Ok(Self {
            table: CONTAINERS,
            key: id.to_owned(),
            value: Some(record.encode().doing("encode a container")?),
        })
    }

    fn into_change(self, retry: bool) -> Change {
        Change {
            table: self.table,
            key: self.key,
            value: self.value,
            merge: match self.table {
                CONTAINERS => Record::keep_unknown,
                IMAGES => disk::json::keep_unknown::<Image>,
                _ => |new, _| new,
            },
            retry,
        }
    }
}

struct Job {
    changes: Vec<Change>,
    done: oneshot::Sender<Result<()>>,
    /// Close the file before `done` is sent. No job may follow.
    last: bool,
}

/// Everything that the file holds, by key.
pub(crate) struct Loaded {
    pub containers: Vec<(String, Record)>,
    pub images: Vec<(String, Image)>,
    pub references: Vec<(String, String)>,
}

pub(crate) struct Records {
    jobs: mpsc::Sender<Job>,
}

impl Records {
    /// Fails if any entry cannot be read: without its record, a container's files and processes would be removed.
    pub fn open(path: &Path) -> Result<(Self, Loaded)> {
        let database = Database::open(path, database_options()).map_err(Error::system)?;
        let loaded = load(&database).map_err(Error::system)?;
        let (jobs, queue) = mpsc::channel();
        std::thread::Builder::new()
            .name("engine-store".to_owned())
            .spawn(move || run(RetryingDatabase::new(database), &queue))
            .doing("start the store's thread")?;
        Ok((Self { jobs }, loaded))
    }

    /// Queues rows to be written in order, as one transaction. The future resolves when they are on disk. It may be dropped.
    pub fn write(
        &self,
        writes: Vec<Write>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        let changes = writes.into_iter().map(|write| write.into_change(false));
        self.send(changes.collect(), false)
    }

    /// Like [`Self::write`], for a change that stays in memory even if the write fails. The row is
    /// then written as soon as the disk takes it.
    pub fn write_or_retry(
        &self,
        write: Write,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        self.send(vec![write.into_change(true)], false)
    }

    /// Closes the file after all earlier writes. Later ones fail.
    pub fn close(&self) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        self.send(Vec::new(), true)
    }

    fn send(
        &self,
        changes: Vec<Change>,
        last: bool,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        let (done, wait) = oneshot::channel();
        let sent = self.jobs.send(Job {
            changes,
            done,
            last,
        });
        async move {
            let stopped = || Error::system("the engine's database has stopped");
            sent.map_err(|_| stopped())?;
            wait.await.map_err(|_| stopped())?
        }
    }
}

fn run(database: RetryingDatabase, queue: &mpsc::Receiver<Job>) {
    let mut database = Some(database);
    while let Ok(first) = queue.recv() {
        let Some(open) = &database else {
            return;
        };
        let mut jobs: Vec<Job> = std::iter::once(first).chain(queue.try_iter()).collect();
        let changes = Vec::from_iter(jobs.iter_mut().flat_map(|job| job.changes.drain(..)));
        let result = if changes.is_empty() {
            Ok(())
        } else {
            open.write(changes).doing("write to the engine's database")
        };
        if let Err(error) = &result {
            tracing::error!(%error, "failed to write to the engine's database");
        }
        if jobs.iter().any(|job| job.last) {
            database = None;
        }
        for job in jobs {
            // This fails if the caller does not wait for the disk.
            let _ = job.done.send(result.clone());
        }
    }
}

fn load(database: &Database) -> std::result::Result<Loaded, disk::Error> {
    let text = |bytes: &[u8]| std::str::from_utf8(bytes).map(str::to_owned);
    Ok(Loaded {
        containers: database.entries(CONTAINERS)?.decode(Record::decode)?,
        images: database.entries(IMAGES)?.decode(Image::decode)?,
        references: database.entries(REFERENCES)?.decode(text)?,
    })
}
