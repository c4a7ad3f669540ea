//! One file of any type, held by a descriptor, so that a container cannot swap it between two calls.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use borsh::{BorshDeserialize, BorshSerialize};
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, Stat, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

/// The kernel's limit for the value of an xattr, and for the list of their names.
const XATTR_LIMIT: usize = 64 << 10;

#[derive(Clone, PartialEq, BorshSerialize, BorshDeserialize)]
pub(crate) enum Kind {
    Directory,
    File,
    Symlink(Vec<u8>),
    Fifo,
    CharacterDevice(u64),
    BlockDevice(u64),
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(crate) struct Attributes {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub mtime: (i64, u32),
    /// The size of a regular file, or else zero.
    pub size: u64,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// A descriptor, and the file's status at the time when it was opened.
pub(crate) struct Node {
    pub fd: OwnedFd,
    pub stat: Stat,
}

impl Node {
    pub fn new(fd: OwnedFd) -> io::Result<Self> {
        let stat = fs::fstat(&fd)?;
        Ok(Self { fd, stat })
    }

    pub fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    pub fn size(&self) -> u64 {
        if self.file_type().is_file() {
            self.stat.st_size as u64
        } else {
            0
        }
    }

    pub fn identity(&self) -> (u64, u64) {
        (self.stat.st_dev, self.stat.st_ino)
    }

    pub fn has_other_names(&self) -> bool {
        self.stat.st_nlink > 1 && !self.file_type().is_dir()
    }

    /// Returns a path to this very file, for the calls that take no `O_PATH` descriptor.
    pub fn proc_path(&self) -> String {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd())
    }

    pub fn open_file(&self, is_writable: bool) -> io::Result<File> {
        if !self.file_type().is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        File::options()
            .read(true)
            .write(is_writable)
            .open(self.proc_path())
    }

    pub fn kind(&self) -> io::Result<Kind> {
        Ok(match self.file_type() {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File,
            FileType::Symlink => {
                Kind::Symlink(fs::readlinkat(&self.fd, "", Vec::new())?.into_bytes())
            }
            FileType::Fifo => Kind::Fifo,
            FileType::CharacterDevice => Kind::CharacterDevice(self.stat.st_rdev),
            FileType::BlockDevice => Kind::BlockDevice(self.stat.st_rdev),
            _ => return Err(io::Error::other("unsupported type of file")),
        })
    }

    pub fn attributes(&self) -> io::Result<Attributes> {
        let mut xattrs = BTreeMap::new();
        for name in self.xattr_names()? {
            let mut value = vec![0; XATTR_LIMIT];
            match fs::getxattr(self.proc_path(), &name[..], &mut value[..]) {
                Ok(length) => {
                    xattrs.insert(name, value[..length].to_vec());
                }
                Err(Errno::NODATA) => {}
                Err(error) => return Err(xattr_error("read", &name, error)),
            }
        }
        Ok(Attributes {
            uid: self.stat.st_uid,
            gid: self.stat.st_gid,
            mode: self.stat.st_mode & 0o7777,
            mtime: (self.stat.st_mtime, self.stat.st_mtime_nsec as u32),
            size: self.size(),
            xattrs,
        })
    }

    /// Sets all but the size. The owner comes first, because a new one clears set-uid bits and capabilities.
    pub fn set_attributes(&self, attributes: &Attributes) -> io::Result<()> {
        if attributes.uid == u32::MAX || attributes.gid == u32::MAX {
            return Err(io::Error::other("invalid owner"));
        }
        let path = self.proc_path();
        let uid = Uid::from_raw(attributes.uid);
        let gid = Gid::from_raw(attributes.gid);
        fs::chownat(&self.fd, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
        for name in self.xattr_names()? {
            if !attributes.xattrs.contains_key(&name) {
                fs::removexattr(&path, &name[..])
                    .map_err(|error| xattr_error("remove", &name, error))?;
            }
        }
        for (name, value) in &attributes.xattrs {
            fs::setxattr(&path, &name[..], value, XattrFlags::empty())
                .map_err(|error| xattr_error("set", name, error))?;
        }
        if !self.file_type().is_symlink() {
            fs::chmod(&path, Mode::from_raw_mode(attributes.mode & 0o7777))?;
        }
        let time = Timespec {
            tv_sec: attributes.mtime.0,
            tv_nsec: attributes.mtime.1.into(),
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        Ok(fs::utimensat(fs::CWD, &path, &times, AtFlags::empty())?)
    }

    /// Lists the xattrs without SELinux's label, which belongs to the host.
    fn xattr_names(&self) -> io::Result<Vec<Vec<u8>>> {
        let path = self.proc_path();
        if let Ok(0) | Err(Errno::NOTSUP) = fs::listxattr_query(&path) {
            return Ok(Vec::new());
        }
        let mut list = vec![0; XATTR_LIMIT];
        let length = fs::listxattr(&path, &mut list[..])?;
        let names = list[..length].split(|&byte| byte == 0);
        let copied = names.filter(|name| !name.is_empty() && *name != b"security.selinux");
        Ok(copied.map(<[u8]>::to_vec).collect())
    }
}

fn xattr_error(verb: &str, name: &[u8], error: Errno) -> io::Error {
    let text = format!("cannot {verb} the xattr {}: {error}", name.escape_ascii());
    io::Error::new(error.kind(), text)
}
