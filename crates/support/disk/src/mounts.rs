//! Reads the kernel's mount tables, and tells which file system a path leads to.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// The kernel's limit.
const MAX_LINKS: usize = 40;

/// A line of a `mountinfo` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mounted part of the file system. For a namespace: `net:[4026532177]`.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Mounts below it reach its peers, and theirs reach it.
    pub is_shared: bool,
    /// It gets the mounts of its master.
    pub is_slave: bool,
    /// The type, such as `ext4` or `fuse.sshfs`.
    pub file_system: String,
}

impl Mount {
    /// Parses `42 27 0:4 ROOT POINT rw [shared:1 …] - TYPE source rw`.
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ').skip(3);
        let root = unescape(fields.next()?)?;
        let point = unescape(fields.next()?)?;
        let tags = Vec::from_iter(fields.by_ref().take_while(|field| *field != b"-"));
        let file_system = unescape(fields.next()?)?;
        Some(Self {
            root: root.into(),
            point: point.into(),
            is_shared: tags.iter().any(|tag| tag.starts_with(b"shared:")),
            is_slave: tags.iter().any(|tag| tag.starts_with(b"master:")),
            file_system: file_system.to_string_lossy().into_owned(),
        })
    }
}

/// Decodes a field. The kernel writes a backslash and three octal digits for white space and for a backslash.
fn unescape(field: &[u8]) -> Option<OsString> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        bytes.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?);
        bytes.extend(rest);
    }
    Some(OsString::from_vec(bytes))
}

/// Reads the mounts of the process whose directory is `process`, such as `/proc/self`. They are in the kernel's order.
pub fn mounts(process: impl AsRef<Path>) -> io::Result<Vec<Mount>> {
    let path = process.as_ref().join("mountinfo");
    let table = std::fs::read(&path)?;
    let lines = table.split(|byte| *byte == b'\n');
    let parse = |line: &[u8]| {
        Mount::parse(line).ok_or_else(|| {
            let path = path.display();
            let line = line.escape_ascii();
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("invalid line in {path}: {line}"),
            )
        })
    };
    lines.filter(|line| !line.is_empty()).map(parse).collect()
}

/// Returns the mount that has a path without links. Of several at one point, that is the last.
pub fn innermost<'a>(mounts: &'a [Mount], real: &Path) -> Option<&'a Mount> {
    let above = mounts.iter().filter(|mount| real.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.components().count())
}

/// Lists the mount points of this process.
pub fn mount_points() -> io::Result<Vec<PathBuf>> {
    let mounts = mounts("/proc/self")?.into_iter();
    Ok(mounts.map(|mount| mount.point).collect())
}

/// Follows the links in an absolute path, also those that lead to something missing.
pub fn resolve(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let Some(present) = path
            .ancestors()
            .find(|part| part.symlink_metadata().is_ok())
        else {
            break;
        };
        let rest = path.trim_prefix(present);
        if let Ok(real) = present.canonicalize() {
            return real.join(rest);
        }
        let (Some(parent), Ok(target)) = (present.parent(), present.read_link()) else {
            break;
        };
        path = parent.join(target).join(rest);
    }
    path
}

#[test]
fn links_to_missing_folders_are_followed() {
    let dir = tempfile::tempdir().unwrap();
    let top = dir.path().canonicalize().unwrap();
    for (link, target) in [("first", "second/a"), ("second", "disk"), ("loop", "loop")] {
        std::os::unix::fs::symlink(target, top.join(link)).unwrap();
    }
    assert_eq!(resolve(&top.join("first/b")), top.join("disk/a/b"));
    assert_eq!(resolve(&top.join("loop")), top.join("loop"));
}
