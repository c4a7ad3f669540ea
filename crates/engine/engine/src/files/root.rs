//! The root of an untrusted file tree. Paths are resolved inside it, as after a `chroot`.
//!
//! Symbolic links lead where they would lead for a process in that root. No path, link or race leads out: the kernel resolves
//! paths (`openat2` with `RESOLVE_IN_ROOT`).

use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{self, Mode, OFlags, ResolveFlags};

use super::node::Node;

/// Limit for missing folders and links to missing files in one path.
const MAX_STEPS: usize = 255;

pub struct Root {
    fd: OwnedFd,
}

/// A path as an open folder and a name in it, which may not exist yet.
pub(crate) struct Place {
    pub dir: OwnedFd,
    pub name: OsString,
}

impl From<OwnedFd> for Root {
    fn from(fd: OwnedFd) -> Self {
        Self { fd }
    }
}

impl Root {
    pub fn open(path: &Path) -> io::Result<Self> {
        let fd = fs::open(
            path,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        Ok(Self { fd })
    }

    /// Opens `path`, following links inside the root.
    pub(crate) fn open_at(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.open_with(path, flags, ResolveFlags::IN_ROOT)
    }

    /// Opens `path` (with `O_PATH`). It is an error (`EXDEV`) if a link leads out of the root, or is absolute.
    pub(crate) fn open_beneath(&self, path: &Path) -> io::Result<OwnedFd> {
        self.open_with(path, OFlags::PATH, ResolveFlags::BENEATH)
    }

    fn open_with(&self, path: &Path, flags: OFlags, resolve: ResolveFlags) -> io::Result<OwnedFd> {
        let relative = path.trim_prefix("/");
        let relative = if relative.is_empty() {
            Path::new(".")
        } else {
            relative
        };
        // The kernel returns EAGAIN if a rename elsewhere may have interfered. If a mount elsewhere
        // makes it start the walk again, it counts links twice and may return ELOOP without a loop.
        let mut error = io::ErrorKind::ResourceBusy.into();
        for _ in 0..100 {
            match fs::openat2(
                &self.fd,
                relative,
                flags | OFlags::CLOEXEC,
                Mode::empty(),
                resolve | ResolveFlags::NO_MAGICLINKS,
            ) {
                Err(rustix::io::Errno::AGAIN) => {}
                Err(looped @ rustix::io::Errno::LOOP) => error = looped.into(),
                other => return Ok(other?),
            }
        }
        Err(error)
    }

    /// A folder of this tree, as the root of its own.
    pub fn folder(&self, path: &Path) -> io::Result<Self> {
        Ok(self.open_at(path, OFlags::PATH | OFlags::DIRECTORY)?.into())
    }

    /// Finds the file at `path`, following links inside the root.
    pub(crate) fn node(&self, path: &Path) -> io::Result<Node> {
        Node::new(self.open_at(path, OFlags::PATH)?)
    }

    /// Opens a regular file for reading. Anything else is refused before it is opened.
    pub fn open_file(&self, path: &Path) -> io::Result<io::Take<std::fs::File>> {
        self.node(path)?.content()
    }

    /// Reads a regular file, which may have `limit` bytes. Empty if it is missing.
    pub fn read(&self, path: &str, limit: u64) -> io::Result<Vec<u8>> {
        let mut file = match self.open_file(Path::new(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?,
        };
        let size = file.limit();
        if size > limit {
            return Err(io::Error::other(format!(
                "the file has {size} bytes, and the limit is {limit}"
            )));
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Opens the folder of `path`. With `create`, missing folders are created (mode 0755).
    pub(crate) fn place(&self, path: &Path, create: bool) -> io::Result<Place> {
        let name = path.file_name().ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{} names no file", path.display()),
            )
        })?;
        let parent = path.parent().unwrap_or(Path::new(""));
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        let dir = match self.open_at(parent, flags) {
            Err(error) if create && error.kind() == io::ErrorKind::NotFound => {
                self.make_dirs(parent)?;
                self.open_at(parent, flags)?
            }
            other => other?,
        };
        Ok(Place {
            dir,
            name: name.to_owned(),
        })
    }

    /// `mkdir -p` inside the root.
    pub(crate) fn make_dirs(&self, path: &Path) -> io::Result<()> {
        let mut done = PathBuf::new();
        for component in path.components() {
            let Component::Normal(name) = component else {
                continue;
            };
            let dir = self.open_at(&done, OFlags::PATH | OFlags::DIRECTORY)?;
            match fs::mkdirat(&dir, name, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(rustix::io::Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            done.push(name);
        }
        Ok(())
    }

    /// Resolves all links in `path`. The result is absolute and relative to the root.
    pub fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        let real = |path| std::fs::read_link(self.node(path)?.proc_path());
        let (base, full) = (real(Path::new(""))?, real(path)?);
        let inside = full.strip_prefix(&base).map_err(io::Error::other)?;
        Ok(Path::new("/").join(inside))
    }

    /// Resolves all links in `path`, which need not exist. The result is absolute and relative to the root.
    pub(crate) fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let mut path = Path::new("/").join(path);
        let mut missing = PathBuf::new();
        for _ in 0..MAX_STEPS {
            match self.real_path(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                real => return Ok(real?.join(missing)),
            }
            let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
                // A `..` behind a missing folder.
                return Err(io::ErrorKind::NotFound.into());
            };
            let link = self
                .place(&path, false)
                .and_then(|place| Ok(fs::readlinkat(&place.dir, &place.name, Vec::new())?));
            path = match link {
                // A link to a missing file.
                Ok(target) => parent.join(OsStr::from_bytes(target.to_bytes())),
                Err(_) => {
                    missing = match missing.is_empty() {
                        true => name.into(),
                        false => Path::new(name).join(missing),
                    };
                    parent.to_owned()
                }
            };
        }
        Err(rustix::io::Errno::LOOP.into())
    }
}

/// Normalises a path without looking at any file. It begins at `/`, above which no `..` leads.
pub fn absolute(path: &Path) -> PathBuf {
    let mut absolute = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => absolute.push(name),
            Component::ParentDir => _ = absolute.pop(),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    absolute
}

/// Normalises a path: relative, without `.` and `..`. `None` if a `..` leads above its start.
pub(crate) fn clean(path: &Path) -> Option<PathBuf> {
    let mut clean = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => {
                if !clean.pop() {
                    return None;
                }
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    Some(clean)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_stay_inside() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("root/etc")).unwrap();
        std::fs::write(dir.path().join("root/etc/passwd"), "inside").unwrap();
        std::fs::write(dir.path().join("passwd"), "outside").unwrap();
        let root = Root::open(&dir.path().join("root")).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("root/absolute")).unwrap();
        std::os::unix::fs::symlink("../../../../passwd", dir.path().join("root/up")).unwrap();
        assert_eq!(root.read("/absolute", 100).unwrap(), b"inside");
        assert_eq!(root.read("up", 100).unwrap(), b"");
        assert_eq!(root.read("../passwd", 100).unwrap(), b"");
        std::os::unix::fs::symlink("/etc/gone", dir.path().join("root/dangling")).unwrap();
        std::os::unix::fs::symlink("loop", dir.path().join("root/loop")).unwrap();
        for (path, resolved) in [
            ("absolute", "/etc/passwd"),
            ("dangling", "/etc/gone"),
            ("dangling/a/b", "/etc/gone/a/b"),
            ("etc/../../../x", "/x"),
        ] {
            assert_eq!(root.resolve(Path::new(path)).unwrap(), Path::new(resolved));
        }
        assert!(root.resolve(Path::new("loop/x")).is_err());
        assert!(root.resolve(Path::new("none/../x")).is_err());
        assert_eq!(
            root.real_path(Path::new("absolute")).unwrap(),
            Path::new("/etc/passwd")
        );
    }

    #[lab::test(quick)]
    fn only_regular_files_within_the_limit_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let root = Root::open(dir.path()).unwrap();
        let folder = root.node(Path::new("")).unwrap();
        Node::create_special(&folder, "fifo".as_ref(), fs::FileType::Fifo, 0).unwrap();
        let (kind, zero) = (fs::FileType::CharacterDevice, fs::makedev(1, 5));
        Node::create_special(&folder, "zero".as_ref(), kind, zero).unwrap();
        for name in ["fifo", "zero", "."] {
            let error = root.open_file(Path::new(name)).unwrap_err();
            assert_eq!(error.to_string(), "not a regular file");
        }
        std::fs::write(dir.path().join("text"), "12345").unwrap();
        assert_eq!(root.read("text", 5).unwrap(), b"12345");
        let error = root.read("text", 4).unwrap_err();
        assert!(error.to_string().contains("the limit is 4"), "{error}");
    }

    #[test]
    fn clean_paths() {
        let check = |path: &str, expected: Option<&str>| {
            assert_eq!(
                clean(Path::new(path)),
                expected.map(PathBuf::from),
                "{path}"
            );
        };
        check("./a/./b", Some("a/b"));
        check("/a/../b", Some("b"));
        check("a/../../b", None);
        check("..", None);
        check("", Some(""));
    }
}
