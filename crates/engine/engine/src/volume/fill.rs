//! Fills a new volume with the image's files at its mount point, as Docker does. Another container
//! may be using the volume meanwhile.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, OFlags, Stat};

use crate::files::hard_links::HardLinks;
use crate::files::node::Node;
use crate::files::root::Root;
use crate::files::tree::walk;

/// Copies the folder `inside` of a container's root to the folder `to`, if that is empty. It is no
/// error if `inside` is missing.
pub(crate) fn fill(root: &Root, inside: &Path, to: &Path) -> io::Result<()> {
    let volume = Root::open(to)?;
    if volume.node(Path::new(""))?.names()?.next().is_some() {
        return Ok(());
    }
    let Some(from) = source(root, inside)? else {
        return Ok(());
    };
    let mut created = Vec::new();
    let copied = copy_tree(&from, &volume, &mut created);
    if copied.as_ref().is_err_and(disk::is_unwritable) {
        // Only an empty volume is filled, so the next container would get half of the files.
        let top = volume.node(Path::new(""))?;
        for name in created {
            let _ = disk::remove_tree(top.as_fd(), &name);
        }
    }
    copied?;
    // After a power cut, the volume would have empty files for ever.
    disk::sync_file_system(to)
}

/// Opens the folder `inside` of a container's root, if it has one.
pub(crate) fn source(root: &Root, inside: &Path) -> io::Result<Option<Node>> {
    match root.open_at(inside, OFlags::PATH | OFlags::DIRECTORY) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(None),
        other => Node::new(other?).map(Some),
    }
}

/// Notes in `created` the names that it adds at the top of the volume.
fn copy_tree(from: &Node, volume: &Root, created: &mut Vec<OsString>) -> io::Result<()> {
    let mut links = HardLinks::default();
    // The new folders that contain the current entry, each with the status of its original.
    let mut folders: Vec<(Node, Stat)> = Vec::new();
    walk(from, Path::new(""), |entry| {
        let original = entry.node;
        finish_folders(&mut folders, entry.depth)?;
        let (Some((dir, _)), Some(name)) = (folders.last(), entry.path.file_name()) else {
            folders.push((volume.node(Path::new(""))?, original.stat));
            return Ok(());
        };
        if entry.depth == 1 && fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).is_err() {
            created.push(name.to_owned());
        }
        if let Some(first) = links.earlier(original, entry.path) {
            let first = volume.place(first, false)?;
            // A file system without hard links gets a copy.
            if fs::linkat(first.dir, first.name, dir, name, AtFlags::empty()).is_ok() {
                return Ok(());
            }
        }
        let copy = match original.kind() {
            FileType::Directory => {
                let folder = Node::create_folder(dir, name)?;
                folders.push((folder, original.stat));
                return Ok(());
            }
            FileType::RegularFile => {
                let (copy, mut file) = Node::create_file(dir, name)?;
                io::copy(&mut original.content()?, &mut file)?;
                copy
            }
            FileType::Symlink => Node::create_link(dir, name, &original.link_target()?)?,
            kind => Node::create_special(dir, name, kind, original.stat.st_rdev)?,
        };
        set_attributes(&copy, &original.stat)
    })?;
    finish_folders(&mut folders, 0)
}

/// Sets the attributes of the folders from `depth` on, whose entries are complete.
fn finish_folders(folders: &mut Vec<(Node, Stat)>, depth: usize) -> io::Result<()> {
    let mut complete = folders.drain(depth..).rev();
    complete.try_for_each(|(folder, stat)| set_attributes(&folder, &stat))
}

fn set_attributes(copy: &Node, stat: &Stat) -> io::Result<()> {
    copy.set_owner_and_mode((stat.st_uid, stat.st_gid), stat.st_mode)?;
    copy.set_times(stat.st_mtime)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::files::testing::{folder_in_memory, nest, with_small_stack};

    #[lab::test(quick)]
    fn a_deep_tree_is_copied_with_a_small_stack_and_keeps_its_hard_links() {
        let dir = folder_in_memory();
        let path = |name: &str| dir.path().join(name);
        for folder in ["image/a", "volume"] {
            std::fs::create_dir_all(path(folder)).unwrap();
        }
        nest(&path("image"), 400);
        std::fs::write(path("image/a/file"), "text").unwrap();
        std::fs::hard_link(path("image/a/file"), path("image/z")).unwrap();
        let folder = Node::open(fs::CWD, path("image/a")).unwrap();
        folder.set_owner_and_mode((7, 8), 0o2750).unwrap();
        folder.set_times(1234).unwrap();
        let root = Root::open(dir.path()).unwrap();
        with_small_stack(|| fill(&root, Path::new("image"), &path("volume"))).unwrap();
        assert!(path("volume").join("d/".repeat(400)).is_dir());
        assert_eq!(std::fs::read(path("volume/z")).unwrap(), b"text");
        assert_eq!(path("volume/z").metadata().unwrap().nlink(), 2);
        let copy = path("volume/a").metadata().unwrap();
        let attributes = (copy.uid(), copy.gid(), copy.mode() & 0o7777, copy.mtime());
        assert_eq!(attributes, (7, 8, 0o2750, 1234));
    }
}
