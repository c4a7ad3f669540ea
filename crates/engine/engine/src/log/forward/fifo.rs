//! The FIFO from which a log plugin reads a container's log.

use std::ffi::OsStr;
use std::io::{Error, Result};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use retry::Backoff;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::files::node::Node;
use crate::files::root::{Place, Root};

/// A plugin may open the FIFO after it has answered `StartLogging`.
const OPEN_GRACE: Duration = Duration::from_secs(5);

/// The writing end of a FIFO, which is removed when this is dropped.
pub(super) struct Fifo {
    place: Place,
    writer: OwnedFd,
    /// When the plugin has agreed to read it.
    pub accepted: Instant,
}

impl Fifo {
    /// Creates the FIFO at `path` in `root`. The plugin can write to that folder, so no link is followed in it.
    pub fn create(root: &Path, path: &Path) -> Result<Self> {
        let place = Root::open(root)?.place(path, true)?;
        let node = Node::create_special(&place.dir, &place.name, FileType::Fifo, 0)?;
        let open = |access| {
            let flags = access | OFlags::NONBLOCK | OFlags::CLOEXEC;
            rustix::fs::open(node.proc_path(), flags, Mode::empty())
        };
        // Opening needs a reader. Keeping one would hide the plugin's death.
        let writer = open(OFlags::RDONLY).and_then(|_reader| open(OFlags::WRONLY));
        let writer = writer.inspect_err(|_| unlink(&place))?;
        Ok(Self {
            place,
            writer,
            accepted: Instant::now(),
        })
    }

    pub fn name(&self) -> &OsStr {
        &self.place.name
    }

    /// Removes a FIFO that an earlier daemon has left.
    pub fn remove(root: &Path, path: &Path) {
        if let Ok(place) = Root::open(root).and_then(|root| root.place(path, false)) {
            unlink(&place);
        }
    }

    /// Writes the bytes, and waits until the plugin has read them. While it reads nothing, `on_stall` is called again and
    /// again with the time since it last did.
    pub async fn send(
        &self,
        mut bytes: &[u8],
        mut on_stall: impl FnMut(Duration) -> Result<()>,
    ) -> Result<()> {
        let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(200));
        let mut last_read = Instant::now();
        let mut was_left = u64::MAX;
        loop {
            match rustix::io::write(&self.writer, bytes) {
                Ok(written) => bytes = &bytes[written..],
                Err(Errno::AGAIN | Errno::PIPE) => {}
                Err(error) => return Err(error.into()),
            }
            let left = bytes.len() as u64 + rustix::io::ioctl_fionread(&self.writer)?;
            if left == 0 {
                return Ok(());
            }
            if left < was_left {
                was_left = left;
                last_read = Instant::now();
                backoff.reset();
            }
            if !self.has_reader()? && self.accepted.elapsed() > OPEN_GRACE {
                return Err(Error::other("it has closed the FIFO"));
            }
            on_stall(last_read.elapsed())?;
            tokio::time::sleep(backoff.exact_pause()).await;
        }
    }

    fn has_reader(&self) -> Result<bool> {
        let mut polled = [PollFd::new(&self.writer, PollFlags::OUT)];
        rustix::io::retry_on_intr(|| rustix::event::poll(&mut polled, Some(&Timespec::default())))?;
        Ok(!polled[0].revents().contains(PollFlags::ERR))
    }
}

impl Drop for Fifo {
    fn drop(&mut self) {
        unlink(&self.place);
    }
}

fn unlink(place: &Place) {
    // The plugin may have removed it.
    let _ = rustix::fs::unlinkat(&place.dir, &place.name, AtFlags::empty());
}
