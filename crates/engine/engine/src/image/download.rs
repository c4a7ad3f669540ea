//! Downloads a layer's blob, and unpacks it at the same time.
//!
//! ```text
//!   registry ──► <data-root>/downloads/<digest> ──► decompress ──► layers/<diff id>
//! ```
//!
//! The file holds what has arrived, so that an interrupted pull, also by a crash, goes on where it was. It is removed with the
//! last step, when it is wrong, and a day after its last byte.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::{Error, Result};
use parking_lot::Mutex;
use registry::{Descriptor, Repository};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use super::store::Images;
use crate::error::{Doing, blocking};
use crate::files::directory::ids_in;
use crate::image::report::Report;
use crate::sha256::Sha256;

/// How long the rest of an interrupted download is kept.
pub(crate) const KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// Bytes that are collected in memory before they are written.
const BUFFER: usize = 512 << 10;

pub(crate) struct Downloads {
    dir: PathBuf,
    /// Layers that are downloaded and unpacked at once.
    pub slots: Semaphore,
    attempts: u32,
    /// One lock for each blob in progress: two pulls that need it download it once.
    blobs: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

/// How much of the blob is in the file. It is `complete` once its digest has been checked.
#[derive(Clone, Copy, Default)]
struct Written {
    bytes: u64,
    complete: bool,
}

impl Downloads {
    pub fn open(dir: PathBuf, at_once: usize, attempts: u32) -> Result<Self> {
        fs::create_dir_all(&dir).doing(format!("create {}", dir.display()))?;
        let downloads = Self {
            dir,
            slots: Semaphore::new(at_once.clamp(1, Semaphore::MAX_PERMITS)),
            attempts: attempts.max(1),
            blobs: Mutex::default(),
        };
        downloads.remove_old(KEPT);
        Ok(downloads)
    }

    /// Removes what interrupted pulls have left longer ago than `age`.
    pub fn remove_old(&self, age: Duration) {
        let busy = self.blobs.lock().clone();
        for name in ids_in(&self.dir) {
            let digest = format!("sha256:{name}");
            let path = self.dir.join(name);
            let is_old = || {
                let modified = path.metadata().and_then(|file| file.modified());
                modified.is_ok_and(|time| time.elapsed().is_ok_and(|since| since >= age))
            };
            if busy
                .get(&digest)
                .is_none_or(|lock| lock.strong_count() == 0)
                && is_old()
            {
                let _ = disk::remove_file(&path, disk::Survives::Crash);
            }
        }
    }

    /// Gets a layer into the store, unless it is there. Returns whether `blob` was downloaded, and so is known to be that layer.
    pub async fn layer(
        &self,
        images: &Images,
        from: &Repository,
        blob: &Descriptor,
        diff_id: &str,
        report: &Report,
    ) -> Result<bool> {
        let only = self.lock_of(&blob.digest);
        let _only = only.lock().await;
        let _slot = match self.slots.try_acquire() {
            Ok(slot) => slot,
            Err(_) => {
                report.status("Waiting").await;
                self.slots.acquire().await.doing("wait for other layers")?
            }
        };
        let path = self.dir.join(blob.digest.trim_start_matches("sha256:"));
        let mut is_verified = false;
        while !is_verified && !images.layers.has(diff_id) {
            let (opened, limit) = (path.clone(), blob.size);
            let partial = blocking(move || Partial::open(&opened, limit)).await?;
            let resumed = partial.written > 0;
            let unpacked = self.transfer(images, from, blob, diff_id, &path, partial, report);
            match unpacked.await {
                Ok(()) => is_verified = true,
                Err(Failure { error, keep: true }) => return Err(error),
                Err(Failure { error, .. }) => {
                    let _ = fs::remove_file(&path);
                    if !resumed {
                        return Err(error);
                    }
                    // The old part may have been damaged by a power failure: start from the beginning, once.
                    tracing::warn!(blob = blob.digest, %error, "downloading again after an interrupted pull");
                }
            }
        }
        let _ = fs::remove_file(&path);
        report.status("Pull complete").await;
        Ok(is_verified)
    }

    /// Downloads a blob into the file `path`, and checks its digest.
    pub async fn blob(
        &self,
        from: &Repository,
        blob: &Descriptor,
        path: &Path,
        report: &Report,
    ) -> Result<()> {
        let path = path.to_owned();
        let size = blob.size;
        let partial = blocking(move || Partial::open(&path, size)).await?;
        let fetched = self.fetch(from, blob, partial, watch::Sender::default(), report);
        fetched.await.map_err(|failure| failure.error)
    }

    pub fn lock_of(&self, digest: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut blobs = self.blobs.lock();
        blobs.retain(|_, lock| lock.strong_count() > 0);
        let known = blobs.get(digest).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let new = Arc::default();
            blobs.insert(digest.to_owned(), Arc::downgrade(&new));
            new
        })
    }

    #[expect(clippy::too_many_arguments, reason = "one caller")]
    async fn transfer(
        &self,
        images: &Images,
        from: &Repository,
        blob: &Descriptor,
        diff_id: &str,
        path: &Path,
        partial: Partial,
        report: &Report,
    ) -> Result<(), Failure> {
        let (written, state) = watch::channel(Written::default());
        let growing = Growing {
            file: File::open(path).doing("open the download")?,
            position: 0,
            state,
            runtime: Handle::current(),
            size: blob.size,
            report: report.clone(),
        };
        let layers = images.layers.clone();
        let diff_id = diff_id.to_owned();
        // The thread outlives a pull that fails, and may still add its layer.
        let adding = images.removals.clone().read_owned().await;
        let unpack = blocking(move || {
            let _adding = adding;
            layers.add(growing, Some(&diff_id))
        });
        let fetch = self.fetch(from, blob, partial, written, report);
        tokio::pin!(unpack, fetch);
        tokio::select! {
            // It ends before the download only if the layer is no valid archive. The digest says whose fault that is.
            unpacked = &mut unpack => {
                fetch.await?;
                return unpacked.map(drop).map_err(Failure::from);
            }
            fetched = &mut fetch => if let Err(error) = fetched {
                // The reader fails now, too. Wait until the half layer is removed.
                let _ = unpack.await;
                return Err(error);
            }
        }
        report.progress("Extracting", 0, blob.size);
        unpack.await?;
        Ok(())
    }

    /// Downloads the rest of a blob, with new attempts when the connection breaks.
    async fn fetch(
        &self,
        from: &Repository,
        blob: &Descriptor,
        mut partial: Partial,
        written: watch::Sender<Written>,
        report: &Report,
    ) -> Result<(), Failure> {
        let mut attempt = 1;
        loop {
            match fetch_once(from, blob, &mut partial, &written, report).await {
                Ok(()) => break,
                Err(error) if error.is_temporary() && attempt < self.attempts => {
                    report.wait_to_retry(attempt, &error).await;
                    attempt += 1;
                }
                Err(error) => {
                    return Err(Failure {
                        keep: error.is_temporary(),
                        error: error.into(),
                    });
                }
            }
        }
        report.status("Verifying Checksum").await;
        let digest = partial.hasher.digest();
        if digest != blob.digest {
            return Err(Failure::from(Error::system(format!(
                "filesystem layer verification failed for digest {}",
                blob.digest
            ))));
        }
        report.status("Download complete").await;
        written.send_replace(Written {
            bytes: partial.written,
            complete: true,
        });
        Ok(())
    }
}

/// Why a layer is not there, and whether what has arrived is of use for the next attempt.
struct Failure {
    error: Error,
    keep: bool,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, keep: false }
    }
}

async fn fetch_once(
    from: &Repository,
    blob: &Descriptor,
    partial: &mut Partial,
    written: &watch::Sender<Written>,
    report: &Report,
) -> registry::Result<()> {
    let publish = |partial: &Partial| {
        written.send_replace(Written {
            bytes: partial.written,
            complete: false,
        });
        report.progress("Downloading", partial.written, blob.size);
    };
    publish(partial);
    if partial.written == blob.size {
        return Ok(());
    }
    let mut body = from.blob(&blob.digest, partial.written).await?;
    loop {
        let mut buffer = Vec::with_capacity(BUFFER);
        // A broken connection ends this buffer only after what came before has been stored.
        let end = loop {
            match body.chunk().await {
                Ok(Some(chunk)) => buffer.extend_from_slice(&chunk),
                Ok(None) => break Some(Ok(())),
                Err(error) => break Some(Err(error)),
            }
            if buffer.len() >= BUFFER {
                break None;
            }
        };
        if partial.written + buffer.len() as u64 > blob.size {
            return Err(registry::Error::Fatal(format!(
                "blob {} is longer than the {} bytes that its manifest says",
                blob.digest, blob.size
            )));
        }
        partial.append(buffer).await?;
        publish(partial);
        match end {
            None => {}
            Some(Err(error)) => return Err(error),
            Some(Ok(())) if partial.written < blob.size => {
                return Err(registry::Error::Temporary("unexpected EOF".into()));
            }
            Some(Ok(())) => return Ok(()),
        }
    }
}

/// The part of a blob that has arrived.
struct Partial {
    file: Arc<File>,
    hasher: Sha256,
    written: u64,
}

impl Partial {
    /// Opens the file of a blob, and hashes what an earlier pull has left in it.
    fn open(path: &Path, size: u64) -> Result<Self> {
        let what = || format!("open {}", path.display());
        disk::check_root(path).doing(what())?;
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false);
        let mut file = options.open(path).doing(what())?;
        let length = file.metadata().doing(what())?.len();
        if length > size {
            file.set_len(0).doing(what())?;
        }
        let space = rustix::fs::fstatvfs(&file).doing(what())?;
        let missing = size.saturating_sub(length);
        if missing > space.f_bavail.saturating_mul(space.f_frsize) {
            let _ = fs::remove_file(path);
            return Err(Error::system(format!(
                "write {}: no space left on device: the layer has {size} bytes",
                path.display()
            )));
        }
        let mut hasher = Sha256::default();
        let written = io::copy(&mut file, &mut hasher).doing(what())?;
        file.seek(io::SeekFrom::Start(written)).doing(what())?;
        Ok(Self {
            file: Arc::new(file),
            hasher,
            written,
        })
    }

    async fn append(&mut self, bytes: Vec<u8>) -> registry::Result<()> {
        let (file, mut hasher) = (self.file.clone(), std::mem::take(&mut self.hasher));
        self.written += bytes.len() as u64;
        let appended = blocking(move || {
            (&*file).write_all(&bytes).doing("write a layer")?;
            hasher.update(&bytes);
            Ok(hasher)
        });
        let failed = |error: Error| registry::Error::Fatal(error.message);
        self.hasher = appended.await.map_err(failed)?;
        Ok(())
    }
}

/// Reads a file while it is being written. It blocks, and fails if the writer gives up.
struct Growing {
    file: File,
    position: u64,
    state: watch::Receiver<Written>,
    runtime: Handle,
    size: u64,
    report: Report,
}

impl Read for Growing {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let written = *self.state.borrow_and_update();
            let there = written.bytes.saturating_sub(self.position);
            if there > 0 {
                let limit = usize::try_from(there)
                    .unwrap_or(usize::MAX)
                    .min(buffer.len());
                let read = self.file.read(&mut buffer[..limit])?;
                self.position += read as u64;
                if written.complete {
                    self.report.progress("Extracting", self.position, self.size);
                }
                return Ok(read);
            }
            if written.complete {
                return Ok(0);
            }
            if self.runtime.block_on(self.state.changed()).is_err() {
                return Err(io::Error::other("the download was interrupted"));
            }
        }
    }
}
