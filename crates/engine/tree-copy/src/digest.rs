//! Compares small trees by their contents.

use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use crate::blocks::{Hash, hash, hash_of};
use crate::tree::{Tree, is_empty_lost_and_found};

const MAX_ENTRIES: u64 = 10_000;
const MAX_BYTES: u64 = 16 << 20;

/// Returns a text that is equal for two trees with the same names, types and contents. Owners, modes, times, sockets and an
/// empty `lost+found` do not count. It is `None` for more than 10,000 entries or 16 MB.
pub fn digest(path: &Path) -> io::Result<Option<String>> {
    let mut digest = Hash::default();
    let mut entries = 0;
    let mut bytes = 0;
    let mut is_too_large = false;
    let result = Tree::open(path)?.walk(|path, node| {
        if is_empty_lost_and_found(path, node)? {
            return Ok(());
        }
        entries += u64::from(!path.is_empty());
        bytes += node.size();
        is_too_large = entries > MAX_ENTRIES || bytes > MAX_BYTES;
        if is_too_large {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let mut content = Vec::new();
        if node.file_type().is_file() {
            node.open_file(false)?
                .take(node.size())
                .read_to_end(&mut content)?;
        }
        digest = hash_of(&(digest, path, node.kind()?, hash(&content)))?;
        Ok(())
    });
    if is_too_large {
        return Ok(None);
    }
    result.map(|()| Some(format!("{:032x}", u128::from_le_bytes(digest))))
}
