//! Hashes of a file's blocks.

use std::ops::Range;

use borsh::{BorshDeserialize, BorshSerialize};
use twox_hash::XxHash3_128;

pub(crate) type Hash = [u8; 16];

/// The most data that is read or sent at once. Each block size divides it.
pub(crate) const CHUNK: u64 = 1 << 20;
pub(crate) const PAGE: u64 = 4096;

/// Data that has no hole, and crosses no multiple of the block size.
#[derive(Clone, Copy, PartialEq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Block {
    pub offset: u64,
    pub length: u32,
    pub hash: Hash,
}

impl Block {
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.length.into())
    }
}

/// Chooses the smallest block size at which the hashes of `total` bytes take 48 MB at most. It stops at a chunk.
pub(crate) fn block_size(total: u64) -> u64 {
    (total >> 21).next_power_of_two().clamp(PAGE, CHUNK)
}

/// Finds those of the sorted `blocks` that start in `range`.
pub(crate) fn starting_in(blocks: &[Block], range: &Range<u64>) -> Range<usize> {
    let first = blocks.partition_point(|block| block.offset < range.start);
    let count = blocks[first..].partition_point(|block| block.offset < range.end);
    first..first + count
}

/// Splits `range` at the multiples of `size`.
pub(crate) fn split(range: Range<u64>, size: u64) -> impl Iterator<Item = Range<u64>> {
    let indices = range.start / size..range.end.div_ceil(size);
    indices.map(move |index| range.start.max(index * size)..range.end.min((index + 1) * size))
}

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    XxHash3_128::oneshot(bytes).to_le_bytes()
}

pub(crate) fn hash_of(value: &impl BorshSerialize) -> std::io::Result<Hash> {
    Ok(hash(&borsh::to_vec(value)?))
}

/// Extends the digest of a tree by one entry.
pub(crate) fn chain(
    digest: Hash,
    path: &[u8],
    entry: Hash,
    blocks: &[Block],
) -> std::io::Result<Hash> {
    let start = hash_of(&(digest, path, entry))?;
    blocks
        .chunks(1024)
        .try_fold(start, |digest, blocks| hash_of(&(digest, blocks)))
}
