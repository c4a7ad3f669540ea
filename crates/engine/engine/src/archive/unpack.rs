//! Unpacks tar streams, which may be hostile, into a folder. Nothing outside of it is touched.
//!
//! Paths of entries and targets of hard links are resolved inside the folder ([`Root`]), so neither `..` nor a symbolic link
//! from an earlier entry leads out. Whiteouts are converted to the form of the kernel's overlay file system, and
//! extended attributes that control that file system are dropped.

use std::ffi::OsStr;
use std::io::{self, Read, Seek as _};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use disk::{is_mount_point, remove_tree};
use engine_types::Error;
use rustix::fs::{self, AtFlags, FileType, Mode};
use rustix::io::Errno;

use super::folder_times::FolderTimes;
use super::header::{self, Header, Kind};
use super::tar_split;
use crate::files::node::Node;
use crate::files::overlay::{is_whiteout, opaque_attribute};
use crate::files::root::{Place, Root, clean};
use crate::files::trash;
use crate::user_namespace::in_user_namespace;

/// Limit for what follows the end mark. Writers pad an archive to their block size.
pub(super) const PADDING_LIMIT: u64 = 64 << 20;
/// A file of this size or more is compared with the free space before it is written.
const LARGE_FILE: u64 = 64 << 20;
/// A layer is synced at its end. The disk begins with files of this size at once, and with larger ones in such pieces.
const EARLY_FILE: u64 = 256 << 10;
const WRITE_BACK: u64 = 8 << 20;

/// The sizes of a stream that was unpacked.
#[derive(Debug)]
pub(crate) struct Unpacked {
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

impl Options<'_> {
    /// Unpacks all entries as they are.
    pub fn plain() -> Self {
        Self {
            prefix: Path::new(""),
            whiteouts: false,
            split: None,
            owner: None,
            keep_folders: false,
        }
    }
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
    let mut unpacker = Unpacker {
        root,
        prefix: options.prefix,
        whiteouts: options.whiteouts,
        owner: options.owner,
        keep_folders: options.keep_folders,
        distinct: options.split.is_some(),
        folder_times: FolderTimes::default(),
        content_size: 0,
        last_folder: None,
    };
    let mut tape = Tape::new(stream, options.split);
    while let Some(header) = header::read(&mut tape)? {
        let end = tape.total.saturating_add(header.stored);
        let unpacked = unpacker.entry(&header, &mut tape);
        // A whiteout may have data, which means nothing.
        let unpacked = unpacked.and_then(|()| tape.copy(end - tape.total, &mut io::sink(), true));
        unpacked.map_err(|error| {
            let name = String::from_utf8_lossy(&header.name);
            io::Error::new(error.kind(), format!("{name:.300}: {error}"))
        })?;
        header::skip_padding(&mut tape, header.stored)?;
    }
    unpacker.folder_times.finish(root)?;
    tape.finish(unpacker.content_size)
}

/// Whether a stream begins like a tar with at least one entry.
pub(crate) fn is_tar(mut stream: impl Read) -> bool {
    matches!(header::read(&mut stream), Ok(Some(_)))
}

/// Records how to restore a tar from files that another program has unpacked.
pub(crate) fn describe(stream: impl Read, split: tar_split::Writer) -> io::Result<Unpacked> {
    let (mut tape, mut content_size) = (Tape::new(stream, Some(split)), 0u64);
    while let Some(header) = header::read(&mut tape)? {
        let path = clean(Path::new(OsStr::from_bytes(&header.name))).unwrap_or_default();
        let name = path.file_name().unwrap_or_default().as_bytes();
        let is_file =
            header.kind == Kind::File && header.parts.is_none() && !name.starts_with(b".wh.");
        if let Some(split) = tape.split.as_mut().filter(|_| is_file) {
            split.file(&path, header.size)?;
            content_size = content_size.saturating_add(header.size);
        }
        tape.copy(header.stored, &mut io::sink(), !is_file)?;
        header::skip_padding(&mut tape, header.stored)?;
    }
    tape.finish(content_size)
}

/// Passes a stream on, and records everything except file contents.
struct Tape<R> {
    inner: R,
    total: u64,
    split: Option<tar_split::Writer>,
    buffer: Vec<u8>,
}

impl<R: Read> Tape<R> {
    fn new(inner: R, split: Option<tar_split::Writer>) -> Self {
        Self {
            inner,
            total: 0,
            split,
            buffer: vec![0; 128 << 10],
        }
    }

    fn finish(mut self, content_size: u64) -> io::Result<Unpacked> {
        // A layer's digest includes what follows the end mark.
        if io::copy(&mut (&mut self).take(PADDING_LIMIT), &mut io::sink())? == PADDING_LIMIT {
            return Err(io::Error::other("too much data after the archive's end"));
        }
        if let Some(split) = self.split {
            split.finish()?;
        }
        Ok(Unpacked {
            tar_size: self.total,
            content_size,
        })
    }

    fn pass(&mut self, buffer: &mut [u8], record: bool) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        self.total += n as u64;
        if let Some(split) = self.split.as_mut().filter(|_| record) {
            split.raw(&buffer[..n])?;
        }
        Ok(n)
    }

    fn copy(&mut self, mut length: u64, to: &mut impl io::Write, record: bool) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        while length > 0 {
            let room = buffer.len().min(length.try_into().unwrap_or(usize::MAX));
            match self.pass(&mut buffer[..room], record)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => {
                    to.write_all(&buffer[..n])?;
                    length -= n as u64;
                }
            }
        }
        self.buffer = buffer;
        Ok(())
    }

    fn write_file(
        &mut self,
        header: &Header,
        mut file: std::fs::File,
        path: &Path,
    ) -> io::Result<()> {
        let Some(parts) = &header.parts else {
            if let Some(split) = &mut self.split {
                split.file(path, header.size)?;
            }
            let mut left = header.size;
            while left > 0 {
                let length = left.min(WRITE_BACK);
                self.copy(length, &mut file, false)?;
                left -= length;
                if self.split.is_some() && length >= EARLY_FILE {
                    start_write_back(&file);
                }
            }
            return Ok(());
        };
        // The data of a sparse file differs from its content, so it is recorded like a header.
        for &(offset, length) in parts {
            file.seek(io::SeekFrom::Start(offset))?;
            self.copy(length, &mut file, true)?;
        }
        file.set_len(header.size)
    }
}

impl<R: Read> Read for Tape<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pass(buffer, true)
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
    /// The folder of the last entry, which has replaced nothing on the way to it.
    last_folder: Option<(PathBuf, Place)>,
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

    fn entry(&mut self, header: &Header, tape: &mut Tape<impl Read>) -> io::Result<()> {
        let path = self.path(&header.name)?;
        let is_folder = header.kind == Kind::Folder;
        if path == self.prefix {
            // Only a layer has a root of its own. `docker cp` into a folder leaves that as it is.
            if is_folder && self.whiteouts {
                let root = self.root.node(Path::new(""))?;
                root.set_owner_and_mode(header.owner, header.mode)?;
            }
            return Ok(());
        }
        let parent = path.parent().unwrap_or(self.prefix);
        let place = match self.last_folder.take().zip(path.file_name()) {
            Some(((last, Place { dir, .. }), name)) if last == parent => Place {
                dir,
                name: name.to_owned(),
            },
            _ => self.root.place(&path, true)?,
        };
        if self.whiteouts && self.whiteout(&place)? {
            return Ok(());
        }
        let is_new = self.remove_existing(&place, is_folder)?;
        self.create(header, &path, &place, tape)?;
        if is_new {
            self.last_folder = Some((parent.to_owned(), place));
        }
        Ok(())
    }

    fn create(
        &mut self,
        header: &Header,
        path: &Path,
        place: &Place,
        tape: &mut Tape<impl Read>,
    ) -> io::Result<()> {
        let (dir, name) = (&place.dir, place.name.as_os_str());
        let device = fs::makedev(header.device.0, header.device.1);
        let node = match header.kind {
            Kind::Folder => {
                let folder = Node::create_folder(dir, name)?;
                self.folder_times
                    .add(self.root, path, &folder, header.mtime)?;
                folder
            }
            Kind::File => {
                check_space(place, header.stored)?;
                let (node, file) = Node::create_file(dir, name)?;
                tape.write_file(header, file, path)?;
                self.content_size = self.content_size.saturating_add(header.size);
                node
            }
            Kind::Symlink => Node::create_link(dir, name, OsStr::from_bytes(&header.target))?,
            Kind::HardLink => {
                let from = self.root.place(&self.path(&header.target)?, false)?;
                // Owner, mode and times were set with the file's first name.
                return Ok(fs::linkat(
                    &from.dir,
                    &from.name,
                    dir,
                    name,
                    AtFlags::empty(),
                )?);
            }
            // The kernel forbids devices there, except whiteouts. Docker leaves them out, too.
            Kind::CharDevice | Kind::BlockDevice if in_user_namespace() && device != 0 => {
                return Ok(());
            }
            Kind::CharDevice => Node::create_special(dir, name, FileType::CharacterDevice, device)?,
            Kind::BlockDevice => Node::create_special(dir, name, FileType::BlockDevice, device)?,
            Kind::Fifo => Node::create_special(dir, name, FileType::Fifo, 0)?,
        };
        node.set_owner_and_mode(self.owner.unwrap_or(header.owner), header.mode)?;
        set_xattrs(&node, header)?;
        node.set_times(header.mtime)
    }

    /// Creates the overlay file system's form of an OCI whiteout. Returns false if the entry is not a whiteout.
    fn whiteout(&self, place: &Place) -> io::Result<bool> {
        let Some(hidden) = place.name.as_bytes().strip_prefix(b".wh.") else {
            return Ok(false);
        };
        if hidden == b".wh..opq" {
            Node::open(&place.dir, ".")?.set_xattr(opaque_attribute(), b"y")?;
        } else if !hidden.starts_with(b".wh.") && hidden != b".." && hidden != b"." {
            match fs::mknodat(
                &place.dir,
                OsStr::from_bytes(hidden),
                FileType::CharacterDevice,
                Mode::empty(),
                fs::makedev(0, 0),
            ) {
                // The layer also contains the file, which takes precedence.
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Removes an earlier entry of the same name. A folder stays if the new entry is a folder, too. Returns false if
    /// something was removed.
    fn remove_existing(&self, place: &Place, wants_dir: bool) -> io::Result<bool> {
        let name = place.name.as_os_str();
        match fs::statat(&place.dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(true),
            Err(error) => Err(error.into()),
            Ok(stat) if wants_dir && FileType::from_raw_mode(stat.st_mode).is_dir() => Ok(true),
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
            // The kernel protects only the mounts of the caller's own namespace, and would detach this one.
            Ok(_) if is_mount_point(place.dir.as_fd(), name) => Err(io::Error::other(
                "device or resource busy: it is a mount point",
            )),
            Ok(_) => remove_tree(place.dir.as_fd(), name).map(|()| false),
        }
    }
}

/// It is only a hint: errors show at the sync.
fn start_write_back(file: &std::fs::File) {
    // SAFETY: the call reads no memory.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Refuses a file that cannot fit. Terabytes of zeros compress to little, and would fill the disk.
fn check_space(place: &Place, size: u64) -> io::Result<()> {
    if size < LARGE_FILE {
        return Ok(());
    }
    let free_in = |space: &fs::StatVfs| space.f_bfree.saturating_mul(space.f_frsize);
    if size > free_in(&fs::fstatvfs(&place.dir)?) {
        trash::wait();
    }
    let space = fs::fstatvfs(&place.dir)?;
    let free = free_in(&space);
    // Some file systems report no size at all.
    if space.f_blocks > 0 && size > free {
        let text = format!("no space left on device: the file has {size} bytes, {free} are free");
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

fn set_xattrs(node: &Node, header: &Header) -> io::Result<()> {
    for (key, value) in &header.xattrs {
        if key.starts_with("trusted.") || key.starts_with("user.overlay.") {
            continue;
        }
        match node.set_xattr(key, value) {
            // Not every file system supports every attribute. Docker ignores that, too.
            Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
