//! Compares what is on the target's disk with what the sender has announced.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::num::NonZero;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::thread;

use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise};

use crate::blocks::{Block, Hash, chain, hash, hash_of, starting_in};
use crate::replica::Replica;
use crate::tree::{MARKER, Tree, is_empty_lost_and_found};

/// The number of threads that read back. They mostly wait for the disk.
const READERS: usize = 16;
const RANGES_PER_JOB: usize = 32;
/// The page cache drops only whole folios, which have up to this size.
const FOLIO: u64 = 2 << 20;

/// Reads what this pass has written and synced from the disk, and checks it against the sender's hashes.
pub(crate) fn read_back(tree: &Tree, replica: &Replica) -> io::Result<()> {
    let jobs = replica.written.iter().flat_map(|(path, ranges)| {
        ranges
            .chunks(RANGES_PER_JOB)
            .map(move |ranges| (path, ranges))
    });
    let readers = jobs.clone().take(READERS).count();
    let jobs = Mutex::new(jobs);
    let next_job = || jobs.lock().next();
    let work = || {
        let mut buffer = Vec::new();
        while let Some((path, ranges)) = next_job() {
            let blocks = replica
                .entries
                .get(path)
                .map_or_default(|entry| &entry.blocks[..]);
            check_ranges(tree, path, blocks, ranges, &mut buffer)
                .map_err(|error| tree.at(path, error))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, work);
        let threads: Vec<_> = (0..readers).map(spawn).collect::<io::Result<_>>()?;
        let mut results = threads.into_iter().map(|thread| thread.join());
        results
            .try_for_each(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn check_ranges(
    tree: &Tree,
    path: &[u8],
    blocks: &[Block],
    ranges: &[Range<u64>],
    buffer: &mut Vec<u8>,
) -> io::Result<()> {
    let file = tree.node(path)?.open_file(false)?;
    let start = ranges
        .first()
        .map_or(0, |range| range.start / FOLIO * FOLIO);
    let end = ranges
        .last()
        .map_or(0, |range| range.end.next_multiple_of(FOLIO));
    fadvise(
        &file,
        start,
        NonZero::new(end.saturating_sub(start)),
        Advice::DontNeed,
    )?;
    fadvise(&file, 0, None, Advice::Random)?;
    for range in ranges {
        buffer.resize((range.end - range.start) as usize, 0);
        file.read_exact_at(buffer, range.start)?;
        for block in &blocks[starting_in(blocks, range)] {
            let bytes = buffer
                .get((block.offset - range.start) as usize..(block.end() - range.start) as usize);
            if bytes.map(hash) != Some(block.hash) {
                return Err(mismatch(&format!(
                    "the data at offset {} differs from the source's",
                    block.offset
                )));
            }
        }
    }
    Ok(())
}

/// Walks the target, and compares the digest of its metadata and its verified blocks with the sender's.
pub(crate) fn check_tree(tree: &Tree, replica: &Replica, expected: Hash) -> io::Result<()> {
    let mut digest = Hash::default();
    let mut originals = HashMap::new();
    tree.walk(|path, node| {
        let Some(entry) = replica.entries.get(path) else {
            if path == MARKER.as_bytes() || is_empty_lost_and_found(path, node)? {
                return Ok(());
            }
            return Err(mismatch("the source has no such entry"));
        };
        let metadata = match originals.get(&node.identity()) {
            Some(&original) => original,
            None => hash_of(&(node.kind()?, node.attributes()?))?,
        };
        if node.has_other_names() {
            originals.entry(node.identity()).or_insert(hash_of(&path)?);
        }
        if metadata != entry.metadata {
            return Err(mismatch(
                "the target has not kept the type, size, owner, mode, mtime or xattrs",
            ));
        }
        digest = chain(digest, path, metadata, &entry.blocks)?;
        Ok(())
    })?;
    if digest != expected {
        return Err(tree.at(b"", mismatch("the tree's digest differs from the source's")));
    }
    Ok(())
}

fn mismatch(reason: &str) -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        format!("verification failed: {reason}"),
    )
}
