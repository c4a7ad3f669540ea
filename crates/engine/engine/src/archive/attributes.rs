//! Owner, mode, times and extended attributes of unpacked files.

use std::io::{self, Read};

use rustix::io::Errno;

use crate::files::node::Node;

/// Gives a file that was just created the attributes of its archive entry.
pub(super) fn set_attributes<R: Read>(
    entry: &mut tar::Entry<'_, R>,
    node: &Node,
    given_owner: Option<(u32, u32)>,
) -> io::Result<()> {
    let owner = given_owner.map_or_else(|| owner(entry), Ok)?;
    let is_link = node.kind().is_symlink();
    node.set_owner_and_mode(owner, if is_link { 0 } else { mode(entry)? })?;
    for (key, value) in xattrs(entry)? {
        match node.set_xattr(&key, &value) {
            // Not every file system supports every attribute. Docker ignores that, too.
            Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
    }
    node.set_times(mtime(entry))
}

fn xattrs<R: Read>(entry: &mut tar::Entry<'_, R>) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut found = Vec::new();
    if let Some(extensions) = entry.pax_extensions()? {
        for extension in extensions {
            let extension = extension?;
            let Some(key) = extension
                .key()
                .ok()
                .and_then(|key| key.strip_prefix("SCHILY.xattr."))
            else {
                continue;
            };
            if !key.starts_with("trusted.") && !key.starts_with("user.overlay.") {
                found.push((key.to_owned(), extension.value_bytes().to_vec()));
            }
        }
    }
    Ok(found)
}

pub(super) fn owner<R: Read>(entry: &tar::Entry<'_, R>) -> io::Result<(u32, u32)> {
    let number = |n: u64| u32::try_from(n).map_err(|_| io::Error::other("owner out of range"));
    let header = entry.header();
    let raw = header.as_old();
    Ok((
        number(or_blank(header.uid(), &raw.uid)?)?,
        number(or_blank(header.gid(), &raw.gid)?)?,
    ))
}

pub(super) fn mode<R: Read>(entry: &tar::Entry<'_, R>) -> io::Result<u32> {
    let header = entry.header();
    or_blank(header.mode(), &header.as_old().mode)
}

/// Reads a blank field as zero, which is what some writers mean.
fn or_blank<T: Default>(parsed: io::Result<T>, field: &[u8]) -> io::Result<T> {
    match parsed {
        Err(_) if field.iter().all(|byte| matches!(byte, 0 | b' ')) => Ok(T::default()),
        other => other,
    }
}

pub(super) fn mtime<R: Read>(entry: &tar::Entry<'_, R>) -> i64 {
    let seconds = entry.header().mtime().unwrap_or(0);
    i64::try_from(seconds).unwrap_or(0)
}
