//! The file below a database. Its blocks are allocated in advance, so that entries can be changed and removed on a full disk.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;

use redb::{BackendError, DatabaseError, StorageBackend};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Limits of the room that is allocated beyond the file's end, in bytes. redb trims a file until
/// even a removal may have to double it.
const MIN_RESERVE: u64 = 512 << 10;
const MAX_RESERVE: u64 = 16 << 20;

#[derive(Debug)]
pub struct Allocated {
    file: File,
    /// Whether a commit waits for the disk. Otherwise it ends in the kernel's page cache.
    synced: bool,
}

impl Allocated {
    pub fn lock(file: File, synced: bool) -> Result<Self, DatabaseError> {
        match file.try_lock() {
            Ok(()) => Ok(Self { file, synced }),
            Err(TryLockError::WouldBlock) => Err(DatabaseError::DatabaseAlreadyOpen),
            Err(TryLockError::Error(error)) => Err(error.into()),
        }
    }

    /// Allocates blocks without changing the length: ext4 keeps the part that did fit, and redb
    /// would take such a length for damage.
    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        if to <= from {
            return Ok(());
        }
        match fallocate(&self.file, FallocateFlags::KEEP_SIZE, from, to - from) {
            // Some file systems cannot allocate in advance.
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for Allocated {
    /// Closing the file does not release the lock while a child process, between fork and exec, has
    /// a copy of the descriptor.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl StorageBackend for Allocated {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.metadata()?.len())
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.file.read_exact_at(out, offset)?)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let before = self.len()?;
        self.allocate(before, len)?;
        self.file.set_len(len)?;
        // If the whole reserve does not fit, the blocks that were just freed still do.
        let reserve = len + len.clamp(MIN_RESERVE, MAX_RESERVE);
        if self.allocate(len, reserve).is_err() {
            let _ = self.allocate(len, reserve.min(before));
        }
        Ok(())
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        if self.synced {
            self.file.sync_data()?;
        }
        Ok(())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.file.write_all_at(data, offset)?)
    }
}
