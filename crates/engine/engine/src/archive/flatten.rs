//! Applies layers to one folder, without the overlay file system.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use engine_types::Result;
use rustix::fs::{self, AtFlags, FileType, OFlags};

use super::{compression, header, unpack};
use crate::error::Doing;
use crate::files::root::{Root, clean};

/// Unpacks the layer in the file `blob` over `folder`. Its whiteouts delete what earlier layers have put there.
pub(crate) fn apply_layer(blob: &Path, folder: &Path, is_first: bool) -> Result<()> {
    let what = "unpack a layer";
    let failed = |error: io::Error| unpack::failed(what, &error);
    let root = Root::open(folder).doing(what)?;
    let open = || compression::reader(File::open(blob).doing(what)?);
    if !is_first {
        for_each_whiteout(open()?, |path, hidden| delete_hidden(&root, path, hidden))
            .map_err(failed)?;
    }
    unpack::unpack(open()?, &root, unpack::Options::plain()).map_err(failed)?;
    if !is_first {
        for_each_whiteout(open()?, |path, _| delete(&root, path)).map_err(failed)?;
    }
    Ok(())
}

/// Calls `visit` with each whiteout's path, and its name without `.wh.`.
fn for_each_whiteout(
    mut tar: impl Read,
    visit: impl Fn(&Path, &OsStr) -> io::Result<()>,
) -> io::Result<()> {
    while let Some(header) = header::read(&mut tar)? {
        let path = clean(Path::new(OsStr::from_bytes(&header.name))).unwrap_or_default();
        let name = path.file_name().unwrap_or_default().as_bytes();
        if let Some(hidden) = name.strip_prefix(b".wh.") {
            match visit(&path, OsStr::from_bytes(hidden)) {
                // The earlier layers have no such folder.
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) => {}
                other => other?,
            }
        }
        io::copy(&mut (&mut tar).take(header.stored), &mut io::sink())?;
        header::skip_padding(&mut tar, header.stored)?;
    }
    Ok(())
}

fn delete_hidden(root: &Root, whiteout: &Path, hidden: &OsStr) -> io::Result<()> {
    let parent = whiteout.parent().unwrap_or(Path::new(""));
    if hidden.is_empty() || hidden == "." || hidden == ".." {
        return Ok(());
    }
    if hidden != ".wh..opq" {
        return delete(root, &parent.join(hidden));
    }
    for entry in fs::Dir::new(root.open_at(
        parent,
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW,
    )?)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name != "." && name != ".." {
            delete(root, &parent.join(name))?;
        }
    }
    Ok(())
}

fn delete(root: &Root, path: &Path) -> io::Result<()> {
    let place = root.place(path, false)?;
    let stat = fs::statat(&place.dir, &place.name, AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(stat.st_mode).is_dir() {
        return disk::remove_tree(place.dir.as_fd(), &place.name);
    }
    Ok(fs::unlinkat(&place.dir, &place.name, AtFlags::empty())?)
}

#[test]
fn whiteouts_delete_only_the_files_of_earlier_layers() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("root");
    std::fs::create_dir(&folder).unwrap();
    let layers: [&[&str]; 2] = [
        &["gone", "kept", "opaque/old", "tree/a/b"],
        &[
            ".wh.gone",
            ".wh.tree",
            ".wh...",
            "no/.wh.such",
            "opaque/!new",
            "opaque/.wh..wh..opq",
        ],
    ];
    for (number, names) in layers.iter().enumerate() {
        let blob = dir.path().join("blob");
        let mut tar = tar::Builder::new(File::create(&blob).unwrap());
        for name in *names {
            let mut header = tar::Header::new_gnu();
            header.set_size(1);
            header.set_mode(0o644);
            header.set_uid(rustix::process::getuid().as_raw().into());
            header.set_gid(rustix::process::getgid().as_raw().into());
            tar.append_data(&mut header, name, &b"x"[..]).unwrap();
        }
        tar.finish().unwrap();
        apply_layer(&blob, &folder, number == 0).unwrap();
    }
    let names = |path: &str| {
        let entries = std::fs::read_dir(folder.join(path)).unwrap();
        let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name()));
        names.sort();
        names
    };
    assert_eq!(names(""), ["kept", "no", "opaque"]);
    assert_eq!(names("opaque"), ["!new"]);
}
