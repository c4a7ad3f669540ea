//! Tells which file system a path leads to.

use std::io;
use std::path::{Path, PathBuf};

/// The kernel's limit.
const MAX_LINKS: usize = 40;

pub fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    let unescape = |path: &str| {
        path.replace("\\040", " ")
            .replace("\\011", "\t")
            .replace("\\012", "\n")
            .replace("\\134", "\\")
    };
    let table = String::from_utf8_lossy(&table);
    let paths = table.lines().filter_map(|line| line.split(' ').nth(4));
    Ok(paths.map(|path| unescape(path).into()).collect())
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
        let rest = path.strip_prefix(present).unwrap_or(&path);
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
