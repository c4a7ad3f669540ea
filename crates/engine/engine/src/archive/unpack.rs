//! Unpacks tar streams, which may be hostile, into a folder. Nothing outside of it is touched.
//!
//! Paths of entries and targets of hard links are resolved inside the folder ([`Root`]), so neither `..` nor a symbolic link
//! from an earlier entry leads out. Whiteouts are converted to the form of the kernel's overlay file system, and
//! extended attributes that control that file system are dropped.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use engine_types::Error;
use rustix::fs::{self, AtFlags, FileType, Mode};
use sha2::{Digest, Sha256};

use super::attributes::{mode, mtime, owner, set_attributes};
use super::folder_times::FolderTimes;
use super::tar_split;
use crate::files::node::Node;
use crate::files::overlay::is_whiteout;
use crate::files::remove::remove_tree;
use crate::files::root::{Place, Root, clean};

/// Limit for the headers, long names and attributes of one entry, which are kept in memory.
const METADATA_LIMIT: u64 = 4 << 20;
/// Limit for what follows the end mark. Writers pad an archive to their block size.
const PADDING_LIMIT: u64 = 64 << 20;
/// A file of this size or more is compared with the free space before it is written.
const LARGE_FILE: u64 = 64 << 20;

/// Digest and sizes of a stream that was unpacked.
#[derive(Debug)]
pub(crate) struct Unpacked {
    /// Hex SHA-256 of the whole uncompressed stream.
    pub digest: String,
    /// Length of the uncompressed stream.
    pub tar_size: u64,
    /// Bytes of file contents.
    pub content_size: u64,
}

pub(crate) struct Options<'a> {
    /// Folder inside the root to unpack into.
    pub prefix: &'a Path,
    /// `.wh.` entries delete files of lower layers (OCI image layers).
    pub whiteouts: bool,
    /// Records how to restore the tar.
    pub split: Option<tar_split::Writer>,
    /// User and group of all files, instead of the owners in the tar.
    pub owner: Option<(u32, u32)>,
    /// Refuses to replace a folder by a file, or a file by a folder.
    pub keep_folders: bool,
}

/// Turns an error of [`unpack`] into the API's: a bad archive is the client's fault, a full disk is not.
pub(crate) fn failed(what: &str, error: &io::Error) -> Error {
    let text = format!("{what}: {error}");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::system(text),
        _ => Error::invalid(text),
    }
}

pub(crate) fn unpack(stream: impl Read, root: &Root, options: Options<'_>) -> io::Result<Unpacked> {
    let distinct = options.split.is_some();
    let tape = Tape {
        inner: stream,
        state: Rc::new(RefCell::new(TapeState {
            hasher: Sha256::new(),
            total: 0,
            metadata_run: 0,
            in_content: false,
            split: options.split,
        })),
    };
    let state = tape.state.clone();
    let mut archive = tar::Archive::new(tape);
    let mut unpacker = Unpacker {
        root,
        prefix: options.prefix,
        whiteouts: options.whiteouts,
        owner: options.owner,
        keep_folders: options.keep_folders,
        distinct,
        folder_times: FolderTimes::default(),
        content_size: 0,
    };
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = entry.path_bytes().into_owned();
        unpacker.entry(&mut entry, &state).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("{:.300}: {error}", String::from_utf8_lossy(&name)),
            )
        })?;
    }
    unpacker.folder_times.finish(root)?;
    // The digest includes what follows the end mark.
    let mut tape = archive.into_inner();
    state.borrow_mut().metadata_run = 0;
    let mut buffer = vec![0; 64 << 10];
    let end = state.borrow().total;
    while tape.read(&mut buffer)? > 0 {
        if state.borrow().total - end > PADDING_LIMIT {
            return Err(io::Error::other("too much data after the archive's end"));
        }
        state.borrow_mut().metadata_run = 0;
    }
    drop(tape);
    let state = Rc::into_inner(state)
        .ok_or_else(|| io::Error::other("the stream is still in use"))?
        .into_inner();
    if let Some(split) = state.split {
        split.finish()?;
    }
    Ok(Unpacked {
        digest: hex::encode(state.hasher.finalize()),
        tar_size: state.total,
        content_size: unpacker.content_size,
    })
}

/// Passes a stream on, hashes it, and records everything except file contents.
struct Tape<R> {
    inner: R,
    state: Rc<RefCell<TapeState>>,
}

struct TapeState {
    hasher: Sha256,
    total: u64,
    /// Bytes read since the current entry began, without file contents.
    metadata_run: u64,
    in_content: bool,
    split: Option<tar_split::Writer>,
}

impl<R: Read> Read for Tape<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        let bytes = &buffer[..n];
        let mut state = self.state.borrow_mut();
        state.hasher.update(bytes);
        state.total += n as u64;
        if !state.in_content {
            state.metadata_run += n as u64;
            if state.metadata_run > METADATA_LIMIT {
                return Err(io::Error::other("archive entry has too much metadata"));
            }
            if let Some(split) = &mut state.split {
                split.raw(bytes)?;
            }
        }
        Ok(n)
    }
}

struct Unpacker<'a> {
    root: &'a Root,
    prefix: &'a Path,
    whiteouts: bool,
    owner: Option<(u32, u32)>,
    keep_folders: bool,
    /// No entry may replace another, because the tar is restored from the unpacked files.
    distinct: bool,
    folder_times: FolderTimes,
    content_size: u64,
}

impl Unpacker<'_> {
    fn path(&self, bytes: &[u8]) -> io::Result<PathBuf> {
        let relative = clean(Path::new(OsStr::from_bytes(bytes))).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "invalid path: it leads out of the archive",
            )
        })?;
        Ok(self.prefix.join(relative))
    }

    fn entry<R: Read>(
        &mut self,
        entry: &mut tar::Entry<'_, R>,
        tape: &Rc<RefCell<TapeState>>,
    ) -> io::Result<()> {
        tape.borrow_mut().metadata_run = 0;
        let mut kind = entry.header().entry_type();
        // Old writers have no entry type for folders, and mark them by a slash.
        if kind.is_file() && entry.path_bytes().ends_with(b"/") {
            kind = tar::EntryType::Directory;
        }
        if kind.is_pax_global_extensions() {
            return Ok(());
        }
        let path = self.path(&entry.path_bytes())?;
        if path == self.prefix {
            // The entry of the root itself only sets owner and mode.
            return self.root_entry(entry);
        }
        let place = self.root.place(&path, true)?;
        if self.whiteouts && self.whiteout(&place)? {
            return Ok(());
        }
        self.remove_existing(&place, kind.is_dir())?;
        let name = place.name.as_os_str();
        let node = match kind {
            tar::EntryType::Directory => {
                let folder = Node::create_folder(&place.dir, name)?;
                let times = &mut self.folder_times;
                times.add(self.root, &path, &folder, mtime(entry))?;
                folder
            }
            tar::EntryType::Regular | tar::EntryType::Continuous | tar::EntryType::GNUSparse => {
                check_space(&place, entry.size())?;
                let (node, file) = Node::create_file(&place.dir, name)?;
                self.content_size += write_file(entry, file, &path, tape)?;
                node
            }
            tar::EntryType::Symlink => {
                let target = entry.link_name_bytes().unwrap_or_default();
                Node::create_link(&place.dir, name, OsStr::from_bytes(&target))?
            }
            tar::EntryType::Link => {
                let target = entry.link_name_bytes().unwrap_or_default();
                let from = self.root.place(&self.path(&target)?, false)?;
                // Owner, mode and times were set with the file's first name.
                return Ok(fs::linkat(
                    &from.dir,
                    from.name.as_os_str(),
                    &place.dir,
                    name,
                    AtFlags::empty(),
                )?);
            }
            tar::EntryType::Char | tar::EntryType::Block | tar::EntryType::Fifo => {
                let header = entry.header();
                let device = fs::makedev(
                    header.device_major()?.unwrap_or(0),
                    header.device_minor()?.unwrap_or(0),
                );
                let file_type = match kind {
                    tar::EntryType::Char => FileType::CharacterDevice,
                    tar::EntryType::Block => FileType::BlockDevice,
                    _ => FileType::Fifo,
                };
                Node::create_special(&place.dir, name, file_type, device)?
            }
            other => {
                return Err(io::Error::other(format!(
                    "unhandled tar header type {:?}",
                    other.as_byte() as char
                )));
            }
        };
        set_attributes(entry, &node, self.owner)
    }

    fn root_entry<R: Read>(&mut self, entry: &mut tar::Entry<'_, R>) -> io::Result<()> {
        // Only a layer has a root of its own. `docker cp` into a folder leaves that as it is.
        if !entry.header().entry_type().is_dir() || !self.whiteouts {
            return Ok(());
        }
        let root = self.root.node(Path::new(""))?;
        root.set_owner_and_mode(owner(entry)?, mode(entry)?)
    }

    /// Creates the overlay file system's form of an OCI whiteout. Returns false if the entry is not a whiteout.
    fn whiteout(&self, place: &Place) -> io::Result<bool> {
        let Some(hidden) = place.name.as_bytes().strip_prefix(b".wh.") else {
            return Ok(false);
        };
        if hidden == b".wh..opq" {
            Node::open(&place.dir, ".")?.set_xattr("trusted.overlay.opaque", b"y")?;
        } else if !hidden.starts_with(b".wh.") && hidden != b".." && hidden != b"." {
            match fs::mknodat(
                &place.dir,
                OsStr::from_bytes(hidden),
                FileType::CharacterDevice,
                Mode::empty(),
                fs::makedev(0, 0),
            ) {
                // The layer also contains the file, which takes precedence.
                Ok(()) | Err(rustix::io::Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Removes an earlier entry of the same name. A folder stays if the new entry is a folder, too.
    fn remove_existing(&self, place: &Place, wants_dir: bool) -> io::Result<()> {
        let name = place.name.as_os_str();
        match fs::statat(&place.dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(rustix::io::Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(stat) if wants_dir && FileType::from_raw_mode(stat.st_mode).is_dir() => Ok(()),
            Ok(stat) if self.keep_folders && FileType::from_raw_mode(stat.st_mode).is_dir() => Err(
                io::Error::other("cannot overwrite directory with non-directory"),
            ),
            Ok(_) if self.keep_folders && wants_dir => Err(io::Error::other(
                "cannot overwrite non-directory with directory",
            )),
            // Docker refuses this, too. A whiteout is no duplicate: a file of its name takes precedence.
            Ok(stat) if self.distinct && !is_whiteout(&stat) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "duplicates of file paths not supported",
            )),
            Ok(_) => remove_tree(place.dir.as_fd(), name),
        }
    }
}

/// Refuses a file that cannot fit. A sparse file of terabytes costs its maker nothing, and would
/// fill the disk with zeros.
fn check_space(place: &Place, size: u64) -> io::Result<()> {
    if size < LARGE_FILE {
        return Ok(());
    }
    let space = fs::fstatvfs(&place.dir)?;
    let free = space.f_bfree.saturating_mul(space.f_frsize);
    // Some file systems report no size at all.
    if space.f_blocks > 0 && size > free {
        let text = format!("no space left on device: the file has {size} bytes, {free} are free");
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

fn write_file<R: Read>(
    entry: &mut tar::Entry<'_, R>,
    mut file: std::fs::File,
    path: &Path,
    tape: &Rc<RefCell<TapeState>>,
) -> io::Result<u64> {
    // The data of a sparse file differs from its content, so it is recorded like metadata.
    if !entry.header().entry_type().is_gnu_sparse() {
        let mut tape = tape.borrow_mut();
        let size = entry.size();
        if let Some(split) = &mut tape.split {
            split.file(path, size)?;
        }
        tape.in_content = true;
    }
    let copied = io::copy(
        entry,
        &mut ContentWriter {
            file: &mut file,
            tape,
        },
    );
    tape.borrow_mut().in_content = false;
    let copied = copied?;
    if copied != entry.size() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(copied)
}

/// Writes a file's content, and keeps it from being counted as metadata.
struct ContentWriter<'a> {
    file: &'a mut std::fs::File,
    tape: &'a Rc<RefCell<TapeState>>,
}

impl io::Write for ContentWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tape.borrow_mut().metadata_run = 0;
        self.file.write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
