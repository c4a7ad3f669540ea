//! The file below a database. Its blocks are allocated in advance, so that entries can be changed and removed on a full disk.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;

use redb::{DatabaseError, StorageBackend};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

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
}

impl StorageBackend for Allocated {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        let before = self.len()?;
        if len > before {
            match fallocate(&self.file, FallocateFlags::empty(), before, len - before) {
                // Some file systems cannot allocate in advance.
                Ok(()) | Err(Errno::OPNOTSUPP) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.file.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        match self.synced {
            true => self.file.sync_data(),
            false => Ok(()),
        }
    }
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }
}
