//! Copies a directory tree or one regular file to another host while a container writes to it.
//!
//! A [`Sender`] writes passes to a one-way stream, and a [`Receiver`] reads them. The first pass has the whole tree. Later ones
//! have the blocks that differ from what was sent, in the files whose status has changed. All calls block.
//!
//! * Invariant: no link inside a tree is followed, and no other file system is entered (`tree.rs`).
//! * Invariant: a target is marked as incomplete until it is synced and verified (`target.rs`).
//! * Invariant: after each pass, the receiver has exactly the blocks that the sender remembers, whatever the container did.
#![forbid(unsafe_code)]

mod blocks;
mod digest;
mod node;
mod receiver;
mod replica;
mod scan;
mod sender;
mod stamp;
mod target;
mod ticker;
mod tree;
mod verify;
mod wire;

#[cfg(test)]
mod tests;

pub use digest::digest;
pub use receiver::{Progress, Receiver};
pub use sender::Sender;
pub use target::{is_incomplete, is_vacant};
pub use tree::MARKER;
