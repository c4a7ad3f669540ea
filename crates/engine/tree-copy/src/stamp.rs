//! Decides from a file's status whether it has to be read again.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::node::Node;
use crate::tree::Tree;

/// Twice the longest tick of the clock that the kernel takes timestamps from.
pub(crate) const CLOCK_TICK: Duration = Duration::from_millis(20);

/// The magic numbers of ext4, XFS, Btrfs and F2FS. These renew the ctime when a clean page is written through a mapping.
const RELIABLE: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Stamp {
    identity: (u64, u64),
    size: u64,
    ctime: (i64, u32),
}

impl Stamp {
    pub fn of(node: &Node) -> Self {
        let ctime = (node.stat.st_ctime, node.stat.st_ctime_nsec as u32);
        Self {
            identity: node.identity(),
            size: node.size(),
            ctime,
        }
    }

    /// Whether each later change of the file gives it another stamp. `horizon` comes from [`write_back`].
    pub fn is_settled(&self, horizon: Duration) -> bool {
        let (seconds, nanoseconds) = self.ctime;
        // A file system with small inodes stores whole seconds.
        let rounding = u64::from(nanoseconds == 0);
        u64::try_from(seconds)
            .is_ok_and(|seconds| Duration::new(seconds + rounding, nanoseconds) < horizon)
    }
}

/// Writes dirty pages back, because a mapped page changes without a new ctime while it is dirty.
///
/// Returns the time since 1970 before which a ctime is settled. It is zero if the file system does not report all changes.
pub(crate) fn write_back(tree: &Tree) -> io::Result<Duration> {
    let magic = rustix::fs::fstatfs(&tree.root.fd)?.f_type as u32;
    if !RELIABLE.contains(&magic) {
        return Ok(Duration::ZERO);
    }
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    disk::sync_file_system(Path::new(&tree.root.proc_path()))
        .map_err(|error| tree.at(b"", error))?;
    Ok(now.saturating_sub(CLOCK_TICK))
}
