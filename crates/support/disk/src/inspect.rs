//! Checks a database without locking or changing its file.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use redb::StorageBackend as _;
use redb::backends::InMemoryBackend;

use crate::database::{read_header, refuse_empty};
use crate::error::{Problem, panic_is_damage};

const MAX_SIZE: u64 = 256 << 20;
const CHUNK: usize = 1 << 20;

/// Verifies the checksums of a copy in memory. Returns `false` if there is no verdict, because the
/// file is too large or is written all the time.
pub fn inspect(path: &Path) -> Result<bool, Problem> {
    let file = File::open(path)?;
    refuse_empty(&file)?;
    for _ in 0..3 {
        if path.metadata()?.len() > MAX_SIZE {
            break;
        }
        let before = read_header(&file)?;
        let copy = copy(path)?;
        if read_header(&file)? == before {
            return panic_is_damage(|| {
                let mut builder = redb::Builder::new();
                builder.set_cache_size(CHUNK);
                builder.set_check_integrity_on_open(true);
                builder.create_with_backend(copy)?;
                Ok(true)
            });
        }
    }
    Ok(false)
}

fn copy(path: &Path) -> Result<InMemoryBackend, redb::BackendError> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let mut file = file.take(length);
    let copy = InMemoryBackend::new();
    copy.set_len(length)?;
    let mut chunk = vec![0; CHUNK];
    let mut offset = 0;
    while let count @ 1.. = file.read(&mut chunk)? {
        copy.write(offset, &chunk[..count])?;
        offset += count as u64;
    }
    Ok(copy)
}
