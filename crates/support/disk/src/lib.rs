//! Reads and writes what the daemon stores: embedded redb databases, [JSON records](json), and files
//! that are [replaced as a whole](replace_file).
//!
//! Every file carries the number of its format, so that a version that cannot read it refuses it instead of taking it for
//! empty: the daemon removes everything from the kernel that no record asks for, so a lost record would cut a running container
//! off.
//!
//! * Invariant: a database or a record is never deleted or emptied because of what is wrong with it.
//! * Invariant: an entry that cannot be decoded is an error, never left out.
#![forbid(unsafe_code)]

mod database;
mod error;
mod file;
mod files;
mod format;
mod inspect;
pub mod json;
mod lookup;
mod mounts;
mod remove;
mod retrying;
mod room;
mod root;
mod table;
mod text;

#[cfg(test)]
mod tests;

pub use database::{Database, Entries, Options};
pub use error::{Error, Problem};
pub use files::{
    Survives, boot_id, create_dirs, remove_file, rename, replace_file, sync_file_system,
    sync_parent,
};
pub use format::{Format, rewrite_json};
pub use inspect::inspect;
pub use lookup::{entries, exists, found};
pub use mounts::{Mount, innermost, mount_points, mounts, resolve};
pub use redb::ReadableTable;
pub use remove::{is_mount_point, remove_dir_all, remove_tree};
pub use retrying::{Change, RetryingDatabase};
pub use room::{check_room, is_unwritable};
pub use root::{check_root, pin_folder, pin_root};
pub use table::Table;
pub use text::{decode_text, parse_json, read_text};
