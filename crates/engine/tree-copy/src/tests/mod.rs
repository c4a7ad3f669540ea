//! Helpers of the tests. Without root, the tests leave out owners, devices and mounts.

mod changes;
mod round_trip;
mod streams;
mod targets;

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::{Progress, Receiver, Sender};

struct Fixture {
    dir: TempDir,
    source: PathBuf,
    target: PathBuf,
}

impl Fixture {
    /// Creates a source and runs a shell script in it.
    fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        let target = dir.path().join("parent/target");
        fs::create_dir(&source).unwrap();
        shell(&source, script);
        Self {
            dir,
            source,
            target,
        }
    }

    fn open(&self) -> Pair {
        Pair::open(&self.source, &self.target)
    }

    fn assert_equal(&self) {
        assert_eq!(snapshot(&self.source), snapshot(&self.target));
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = disk::remove_dir_all(self.dir.path());
    }
}

struct Pair {
    sender: Sender,
    receiver: Receiver,
}

impl Pair {
    fn open(source: &Path, target: &Path) -> Self {
        Self {
            sender: Sender::open(source).unwrap(),
            receiver: Receiver::open(target).unwrap(),
        }
    }

    fn pass(&mut self, is_last: bool) -> io::Result<Progress> {
        let mut stream = Vec::new();
        self.sender.pass(&mut stream, is_last)?;
        let mut input = &stream[..];
        let mut progress = Progress::default();
        assert_eq!(
            self.receiver.pass(&mut input, &mut |now| progress = now)?,
            is_last
        );
        assert!(input.is_empty());
        Ok(progress)
    }
}

fn receive(target: &Path, mut stream: &[u8]) -> io::Result<()> {
    let mut receiver = Receiver::open(target)?;
    while !receiver.pass(&mut stream, &mut drop)? {}
    Ok(())
}

fn shell(dir: &Path, script: &str) {
    let status = Command::new("bash")
        .args(["-ec", script])
        .current_dir(dir)
        .status();
    assert!(status.unwrap().success(), "{script}");
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn write_at(path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
    File::options()
        .write(true)
        .open(path)?
        .write_all_at(bytes, offset)
}

/// Describes each entry but sockets, without the crate's own walk.
fn snapshot(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut entries = BTreeMap::new();
    let mut first_names = HashMap::new();
    let mut left = vec![root.to_owned()];
    while let Some(path) = left.pop() {
        let name = path.strip_prefix(root).unwrap().to_owned();
        let status = path.symlink_metadata().unwrap();
        if status.file_type().is_socket() {
            continue;
        }
        if status.is_dir() {
            let children = fs::read_dir(&path).unwrap();
            left.extend(children.map(|child| child.unwrap().path()));
            left.sort();
        }
        let content = status
            .is_file()
            .then(|| crate::blocks::hash(&fs::read(&path).unwrap()));
        let first_name = first_names.entry(status.ino()).or_insert(name.clone());
        let numbers = (
            status.mode(),
            status.uid(),
            status.gid(),
            status.rdev(),
            status.mtime(),
            status.mtime_nsec(),
        );
        let description = (
            numbers,
            first_name,
            path.read_link().ok(),
            content,
            xattrs(&path),
        );
        entries.insert(name, format!("{description:?}"));
    }
    entries
}

fn xattrs(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut list = [0; 1024];
    let length = rustix::fs::llistxattr(path, &mut list).unwrap();
    let names = list[..length]
        .split(|&byte| byte == 0)
        .filter(|name| !name.is_empty());
    let read = |name: &[u8]| {
        let mut value = [0; 1024];
        let length = rustix::fs::lgetxattr(path, name, &mut value).unwrap();
        (name.to_vec(), value[..length].to_vec())
    };
    names.map(read).collect()
}

fn set_xattr(path: &Path, name: &str, value: &[u8]) -> io::Result<()> {
    Ok(rustix::fs::lsetxattr(
        path,
        name,
        value,
        rustix::fs::XattrFlags::empty(),
    )?)
}
