//! Writes a file tree as a tar. Symbolic links are not followed, so nothing outside the tree is read.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use rustix::fs::{self, FileType};

use crate::files::hard_links::HardLinks;
use crate::files::node::Node;
use crate::files::overlay;
use crate::files::tree::{Entry, walk};

/// Attribute with a program's capabilities. Without it, `ping` would need root.
pub(crate) const CAPABILITIES: &str = "security.capability";

/// The modes that entries get.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Modes {
    Kept,
    Fixed(u32),
    /// As after `chown`: no file is setuid or setgid, or has capabilities.
    Unprivileged,
}

/// Writes the tree `top`. Its entries are named `path` and below, letter for letter: `.` gives `./` and `./file`.
pub(crate) fn write(top: &Node, path: &Path, out: &mut impl Write) -> io::Result<()> {
    write_with_modes(top, path, Modes::Kept, out)
}

/// Like [`write()`], with a choice of modes.
pub(crate) fn write_with_modes(
    top: &Node,
    path: &Path,
    modes: Modes,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut archive = Archive {
        modes,
        ..Archive::new(out)
    };
    walk(top, path, |entry| archive.add(entry))?;
    archive.tar.finish()
}

/// Writes the writable folder of an overlay mount as an OCI layer: what hides files below it becomes a `.wh.` entry.
pub(crate) fn write_layer(upper: &Path, out: &mut impl Write) -> io::Result<()> {
    let mut archive = Archive::new(out);
    walk(&Node::open(fs::CWD, upper)?, Path::new(""), |entry| {
        let Some(hidden) = entry.path.file_name() else {
            return Ok(());
        };
        if overlay::is_whiteout(&entry.node.stat) {
            let mut name = OsStr::new(".wh.").to_owned();
            name.push(hidden);
            return archive.whiteout(&entry.path.with_file_name(name));
        }
        archive.add(entry)?;
        if overlay::is_opaque(entry.node) {
            archive.whiteout(&entry.path.join(".wh..wh..opq"))?;
        }
        Ok(())
    })?;
    archive.tar.finish()
}

struct Archive<W: Write> {
    tar: tar::Builder<W>,
    links: HardLinks,
    modes: Modes,
}

impl<W: Write> Archive<W> {
    fn new(out: W) -> Self {
        Self {
            tar: tar::Builder::new(out),
            links: HardLinks::default(),
            modes: Modes::Kept,
        }
    }

    fn whiteout(&mut self, path: &Path) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_size(0);
        self.append(header, path.as_os_str().as_bytes(), b"", io::empty())
    }

    /// Appends an entry. The crate `tar` would shorten `./file` and refuse `/file`, which Docker's clients expect.
    fn append(
        &mut self,
        mut header: tar::Header,
        name: &[u8],
        target: &[u8],
        content: impl Read,
    ) -> io::Result<()> {
        let fields = header.as_old_mut();
        for (kind, field, text) in [
            (tar::EntryType::GNULongLink, &mut fields.linkname, target),
            (tar::EntryType::GNULongName, &mut fields.name, name),
        ] {
            let length = text.len().min(field.len());
            field[..length].copy_from_slice(&text[..length]);
            if length < text.len() {
                let mut long = tar::Header::new_gnu();
                long.as_old_mut().name[..13].copy_from_slice(b"././@LongLink");
                long.set_entry_type(kind);
                long.set_size(text.len() as u64 + 1);
                long.set_cksum();
                self.tar.append(&long, text.chain(&[0][..]))?;
            }
        }
        header.set_cksum();
        self.tar.append(&header, content)
    }

    fn add(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        let Entry { node, path, .. } = entry;
        let (stat, kind) = (&node.stat, node.kind());
        let mut header = tar::Header::new_gnu();
        header.set_mode(match self.modes {
            Modes::Fixed(mode) => mode,
            Modes::Unprivileged if !kind.is_dir() => stat.st_mode & 0o1777,
            _ => stat.st_mode & 0o7777,
        });
        header.set_uid(u64::from(stat.st_uid));
        header.set_gid(u64::from(stat.st_gid));
        header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
        header.set_size(0);
        let name = path.as_os_str().as_bytes();
        match kind {
            FileType::Directory => {
                header.set_entry_type(tar::EntryType::Directory);
                let name = if name.is_empty() {
                    b"./".into()
                } else {
                    path.join("").into_os_string().into_vec()
                };
                self.append(header, &name, b"", io::empty())?;
            }
            FileType::RegularFile => {
                if let Some(first) = self.links.earlier(node, path).map(Path::to_owned) {
                    header.set_entry_type(tar::EntryType::Link);
                    return self.append(header, name, first.as_os_str().as_bytes(), io::empty());
                }
                let content = node.content()?;
                if self.modes != Modes::Unprivileged
                    && let Some(value) = node.xattr(CAPABILITIES, &mut [0; 64])
                {
                    let key = format!("SCHILY.xattr.{CAPABILITIES}");
                    self.tar.append_pax_extensions([(key.as_str(), value)])?;
                }
                header.set_entry_type(tar::EntryType::Regular);
                header.set_size(node.size());
                // The header already has the size. If the file has shrunk since, it is padded.
                let content = content.chain(io::repeat(0)).take(node.size());
                self.append(header, name, b"", content)?;
            }
            FileType::Symlink => {
                header.set_entry_type(tar::EntryType::Symlink);
                self.append(header, name, node.link_target()?.as_bytes(), io::empty())?;
            }
            FileType::CharacterDevice | FileType::BlockDevice | FileType::Fifo => {
                header.set_entry_type(match kind {
                    FileType::CharacterDevice => tar::EntryType::Char,
                    FileType::BlockDevice => tar::EntryType::Block,
                    _ => tar::EntryType::Fifo,
                });
                header.set_device_major(fs::major(stat.st_rdev))?;
                header.set_device_minor(fs::minor(stat.st_rdev))?;
                self.append(header, name, b"", io::empty())?;
            }
            // Sockets are left out, as in Docker.
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[lab::test(quick)]
    fn a_file_that_is_replaced_by_a_device_is_archived_as_it_was_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, "text").unwrap();
        let mut archive = Archive::new(Vec::new());
        let top = Node::open(fs::CWD, &path).unwrap();
        walk(&top, Path::new("file"), |entry| {
            std::fs::remove_file(&path)?;
            let (kind, zero) = (FileType::CharacterDevice, fs::makedev(1, 5));
            Node::create_special(fs::CWD, path.as_os_str(), kind, zero)?;
            archive.add(entry)
        })
        .unwrap();
        assert_eq!(&archive.tar.into_inner().unwrap()[512..516], b"text");
    }
}
