//! Reads a regular file, and encodes what differs from the blocks that the receiver has.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc;
use std::thread;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::blocks::{Block, CHUNK, hash, split, starting_in};
use crate::node::Node;
use crate::wire::Message;

const MAX_THREADS: usize = 8;
/// The number of chunks that a thread may be ahead of the stream. A file with no more is read without threads.
const READ_AHEAD: usize = 4;

/// Passes the messages for one file to `send`, and returns the blocks that the receiver then has.
pub(crate) fn scan(
    node: &Node,
    block_size: u64,
    mut old: Vec<Block>,
    mut send: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Vec<Block>> {
    let file = node.open_file(false)?;
    let chunks = data_chunks(&file, node.size())?;
    let is_outside_data = |block: &mut Block| {
        let index = chunks.partition_point(|chunk| chunk.end < block.end());
        chunks
            .get(index)
            .is_none_or(|chunk| chunk.start > block.offset)
    };
    let mut holes = Vec::new();
    for block in old.extract_if(.., is_outside_data) {
        if block.offset < node.size() {
            Message::Hole(block).write(&mut holes)?;
        }
    }
    send(&holes)?;

    let scanner = Scanner {
        file,
        block_size,
        old,
    };
    let mut blocks = Vec::new();
    scanner.read_all(&chunks, |scanned| {
        blocks.extend(scanned.blocks);
        send(&scanned.messages)
    })?;
    blocks.shrink_to_fit();
    Ok(blocks)
}

/// Lists the parts of a file that are not holes, split into chunks.
fn data_chunks(file: &File, size: u64) -> io::Result<Vec<Range<u64>>> {
    let mut chunks = Vec::new();
    let mut offset = 0;
    while offset < size {
        let found = seek(file, SeekFrom::Data(offset))
            .and_then(|start| Ok(start..seek(file, SeekFrom::Hole(start))?));
        let extent = match found {
            Ok(extent) => extent.start..extent.end.min(size),
            Err(Errno::NXIO) => break,
            Err(Errno::INVAL) => offset..size,
            Err(error) => return Err(error.into()),
        };
        offset = extent.end.max(extent.start + 1);
        if !extent.is_empty() {
            chunks.extend(split(extent, CHUNK));
        }
    }
    Ok(chunks)
}

struct Scanner {
    file: File,
    block_size: u64,
    old: Vec<Block>,
}

struct Scanned {
    blocks: Vec<Block>,
    messages: Vec<u8>,
}

impl Scanner {
    /// Reads the chunks on several threads, and passes them to `take` in order.
    fn read_all(
        &self,
        chunks: &[Range<u64>],
        mut take: impl FnMut(Scanned) -> io::Result<()>,
    ) -> io::Result<()> {
        if chunks.len() <= READ_AHEAD {
            let mut buffer = Vec::new();
            return chunks
                .iter()
                .try_for_each(|chunk| take(self.read(chunk, &mut buffer)?));
        }
        let threads = thread::available_parallelism()
            .map_or(1, usize::from)
            .min(MAX_THREADS);
        thread::scope(|scope| {
            let mut queues = Vec::new();
            for first in 0..threads {
                let (results, queue) = mpsc::sync_channel(READ_AHEAD);
                queues.push(queue);
                thread::Builder::new().spawn_scoped(scope, move || {
                    let mut buffer = Vec::new();
                    let mut share = chunks.iter().skip(first).step_by(threads);
                    share.all(|chunk| results.send(self.read(chunk, &mut buffer)).is_ok())
                })?;
            }
            let mut in_order = queues.iter().cycle().take(chunks.len());
            in_order.try_for_each(|queue| take(queue.recv().map_err(io::Error::other)??))
        })
    }

    fn read(&self, chunk: &Range<u64>, buffer: &mut Vec<u8>) -> io::Result<Scanned> {
        buffer.resize((chunk.end - chunk.start) as usize, 0);
        match self.file.read_exact_at(buffer, chunk.start) {
            // The file has shrunk, so its stamp has changed and the next pass reads it again.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => buffer.fill(0),
            other => other?,
        }
        let bytes =
            |start, end| &buffer[(start - chunk.start) as usize..(end - chunk.start) as usize];
        let to_block = |range: Range<u64>| Block {
            offset: range.start,
            length: (range.end - range.start) as u32,
            hash: hash(bytes(range.start, range.end)),
        };
        let blocks: Vec<Block> = split(chunk.clone(), self.block_size)
            .map(to_block)
            .collect();

        let old = &self.old[starting_in(&self.old, chunk)];
        let is_changed = |block: &Block| {
            let found = old.binary_search_by_key(&block.offset, |old| old.offset);
            !found.is_ok_and(|index| old[index] == *block)
        };
        let changed: Vec<Block> = blocks.iter().copied().filter(is_changed).collect();
        let mut messages = Vec::new();
        for run in changed.chunk_by(|block, next| block.end() == next.offset) {
            Message::Data(run.to_vec()).write(&mut messages)?;
            messages.extend_from_slice(bytes(run[0].offset, run[run.len() - 1].end()));
        }
        Ok(Scanned { blocks, messages })
    }
}
