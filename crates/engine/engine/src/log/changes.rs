//! Reports when a log grows, or a file may tell of an OOM kill. All watches share one inotify instance: the kernel allows a user only 128.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine_types::{Error, Result};
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{OnceCell, watch};

use crate::error::Doing;
use crate::log::conmon;
use crate::log::files::{JSON_FILE, OTHER_FILE};

/// Pause between two reports, so that a container that writes all the time does not keep the daemon busy.
const PAUSE: Duration = Duration::from_millis(5);

const WHAT: &str = "watch the log";

/// Changes whenever one of these files in the folder does.
pub(crate) type Changes = watch::Receiver<()>;

#[derive(Default)]
pub(crate) struct Watches(OnceCell<Arc<Inotify>>);

struct Inotify {
    fd: AsyncFd<OwnedFd>,
    /// By watch descriptor
    folders: Mutex<HashMap<i32, watch::Sender<()>>>,
}

impl Watches {
    /// Reports changes from now on. `folder` may also be a single file.
    pub async fn watch(&self, folder: &Path) -> Result<Changes> {
        let start = || async {
            let fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).doing(WHAT)?;
            let inotify = Arc::new(Inotify {
                fd: crate::sockets::register(fd).doing(WHAT)?,
                folders: Mutex::default(),
            });
            boxed::spawn(report(inotify.clone()));
            Ok::<_, Error>(inotify)
        };
        let inotify = self.0.get_or_try_init(start).await?;
        let flags = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO;
        let mut folders = inotify.folders.lock();
        // The kernel does not report the end of a cgroup's file.
        for (unused, _) in folders.extract_if(|_, folder| folder.receiver_count() == 0) {
            let _ = inotify::remove_watch(&inotify.fd, unused);
        }
        let descriptor = inotify::add_watch(&inotify.fd, folder, flags).doing(WHAT)?;
        Ok(folders.entry(descriptor).or_default().subscribe())
    }
}

async fn report(inotify: Arc<Inotify>) {
    loop {
        let changed = inotify.fd.async_io(Interest::READABLE, |fd| {
            let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
            let mut events = inotify::Reader::new(fd, &mut buffer);
            let mut changed = Vec::new();
            loop {
                let event = events.next()?;
                // Other files are in the folder, too.
                let name = event.file_name().map_or(&b""[..], |name| name.to_bytes());
                let watched = [JSON_FILE, OTHER_FILE, conmon::NAME, monitor::file::OOM];
                if name.is_empty() || watched.iter().any(|end| name.ends_with(end.as_bytes())) {
                    changed.push((event.wd(), event.events()));
                }
                if events.is_buffer_empty() {
                    return Ok(changed);
                }
            }
        });
        let changed = match changed.await {
            Ok(changed) => changed,
            Err(error) => return tracing::error!(%error, "failed to watch logs"),
        };
        inotify.notify(changed);
        tokio::time::sleep(PAUSE).await;
    }
}

impl Inotify {
    fn notify(&self, changed: Vec<(i32, ReadFlags)>) {
        let mut folders = self.folders.lock();
        for (descriptor, event) in changed {
            if event.contains(ReadFlags::QUEUE_OVERFLOW) {
                folders
                    .values()
                    .for_each(|folder| folder.send_modify(|()| {}));
            }
            let Some(folder) = folders.get(&descriptor) else {
                continue;
            };
            if event.contains(ReadFlags::IGNORED) {
                // The folder was deleted.
                folders.remove(&descriptor);
            } else if folder.receiver_count() == 0 {
                folders.remove(&descriptor);
                // This fails only if the folder was deleted just now.
                let _ = inotify::remove_watch(&self.fd, descriptor);
            } else {
                folder.send_modify(|()| {});
            }
        }
    }
}
