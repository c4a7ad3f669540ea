//! The data root is full, out of inodes or read-only. Everything goes on once the disk does.

mod at_start;
mod commands;
mod disk;
mod running;
