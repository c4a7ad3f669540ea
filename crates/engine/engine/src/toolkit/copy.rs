//! Copies files between trees that may be hostile, by the rules of a Dockerfile's `COPY` and `ADD`.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine_types::{Error, Result};

use crate::archive::chunks::piped;
use crate::archive::{compression, pack, unpack};
use crate::container::user::resolve_owner;
use crate::error::Doing;
use crate::files::root::Root;
use crate::files::tree::{Entry, walk};
use crate::sha256::Sha256;

/// A file, or a folder whose contents are copied. A link stands for what it leads to.
pub struct Source {
    root: Arc<Root>,
    path: PathBuf,
    /// The name that a file gets in a folder.
    pub name: Option<OsString>,
    /// An archive is unpacked.
    pub unpacks: bool,
}

#[derive(Default)]
pub struct Destination {
    /// Absolute.
    pub path: PathBuf,
    /// A file goes into this folder, even if that is missing.
    pub is_folder: bool,
    /// `user` or `user:group`, by the destination's own files.
    pub owner: Option<String>,
    /// Without an owner, the files keep theirs, or else belong to root.
    pub keeps_owners: bool,
    pub mode: Option<u32>,
}

fn is_missing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

impl Source {
    pub fn find(root: &Arc<Root>, path: PathBuf, unpacks: bool) -> Result<Option<Self>> {
        match root.node(&path) {
            Err(error) if is_missing(&error) => return Ok(None),
            found => found.doing(format!("open {}", path.display()))?,
        };
        Ok(Some(Self {
            root: root.clone(),
            name: path.file_name().map(Into::into),
            path,
            unpacks,
        }))
    }

    /// The sorted names in a folder. There are none in anything else.
    pub fn names(root: &Root, folder: &Path) -> Result<Vec<OsString>> {
        let names: io::Result<Vec<_>> = root.node(folder).and_then(|node| node.names()?.collect());
        let mut names = match names {
            Err(error) if is_missing(&error) => Vec::new(),
            names => names.doing(format!("list {}", folder.display()))?,
        };
        names.sort();
        Ok(names)
    }

    /// A text that changes with all that a copy keeps, but for the times. It begins as Docker's does.
    pub fn digest(sources: &[Self]) -> Result<String> {
        let mut hasher = Sha256::default();
        let mut kind = "multi";
        for source in sources {
            let mut hash = || {
                let top = source.root.node(&source.path)?;
                let is_folder = top.kind().is_dir();
                let name = if is_folder {
                    Default::default()
                } else {
                    source.name.clone().unwrap_or_default()
                };
                walk(&top, Path::new(&name), |entry| {
                    hash_entry(entry, &mut hasher)
                })?;
                Ok::<_, io::Error>(is_folder)
            };
            let is_folder = hash().doing(format!("read {}", source.path.display()))?;
            if sources.len() == 1 {
                kind = if is_folder { "dir" } else { "file" };
            }
        }
        Ok(format!("{kind}:{}", hasher.hex()))
    }

    pub fn is_archive(&self) -> bool {
        let file = self.root.open_file(&self.path).ok();
        file.and_then(|file| compression::reader(file).ok())
            .is_some_and(unpack::is_tar)
    }

    pub fn copy(&self, to: &Root, destination: &Destination) -> Result<()> {
        let what = format!(
            "copy {} to {}",
            self.path.display(),
            destination.path.display()
        );
        let chosen = destination
            .owner
            .as_deref()
            .map(|text| resolve_owner(to, text))
            .transpose()?;
        let owner = chosen.or((!destination.keeps_owners).then_some((0, 0)));
        let top = self.root.node(&self.path).doing(&what)?;
        let mut target = to.resolve(&destination.path).doing(&what)?;
        if self.unpacks && self.is_archive() {
            make_folders(to, &target, None).doing(&what)?;
            let tar = compression::reader(top.content().doing(&what)?)?;
            return unpack_at(tar, to, &target, None)
                .map_err(|error| unpack::failed(&what, &error));
        }
        let mut name = OsString::new();
        if top.kind().is_dir() {
            // As with Docker, only the folder itself gets the owner, and a file's folders all do.
            make_folders(to, target.parent().unwrap_or(&target), None).doing(&what)?;
        } else {
            let is_folder = to.node(&target).is_ok_and(|node| node.kind().is_dir());
            if is_folder || destination.is_folder {
                let unnamed = || {
                    Error::invalid(
                        "cannot determine filename for source: name the file in the destination",
                    )
                };
                target.push(self.name.as_ref().ok_or_else(unnamed)?);
            }
            name = target.file_name().unwrap_or_default().to_owned();
            target.pop();
        }
        make_folders(to, &target, chosen).doing(&what)?;
        let modes = match destination.mode {
            Some(mode) => pack::Modes::Fixed(mode),
            None if owner.is_some() => pack::Modes::Unprivileged,
            None => pack::Modes::Kept,
        };
        piped(
            |out| pack::write_with_modes(&top, Path::new(&name), modes, out),
            |tar| unpack_at(tar, to, &target, owner).map_err(|error| unpack::failed(&what, &error)),
        )
    }
}

fn hash_entry(entry: &Entry<'_>, hasher: &mut Sha256) -> io::Result<()> {
    let node = entry.node;
    // A folder's own mode and owner are not copied.
    if entry.depth == 0 && node.kind().is_dir() {
        return Ok(());
    }
    let stat = &node.stat;
    let size = if node.kind().is_dir() { 0 } else { node.size() };
    hasher.update(entry.path.as_os_str().as_bytes());
    hasher.update(format!(
        "\0{} {} {} {} {size}\0",
        stat.st_mode, stat.st_uid, stat.st_gid, stat.st_rdev
    ));
    if node.kind().is_symlink() {
        hasher.update(node.link_target()?.as_bytes());
    } else if node.kind().is_file() {
        let mut buffer = [0; 64];
        let capabilities = node.xattr(pack::CAPABILITIES, &mut buffer);
        hasher.update(format!("{capabilities:?}"));
        io::copy(
            &mut io::BufReader::with_capacity(64 << 10, node.content()?),
            hasher,
        )?;
    }
    Ok(())
}

fn unpack_at(
    tar: impl io::Read,
    root: &Root,
    folder: &Path,
    owner: Option<(u32, u32)>,
) -> io::Result<()> {
    let options = unpack::Options {
        prefix: folder.trim_prefix("/"),
        owner,
        ..unpack::Options::plain()
    };
    unpack::unpack(tar, root, options).map(drop)
}

/// Creates the missing folders of a path that has no links.
fn make_folders(root: &Root, path: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    let missing = Vec::from_iter(
        path.ancestors()
            .take_while(|folder| root.node(folder).is_err()),
    );
    root.make_dirs(path)?;
    for folder in missing {
        let node = root.node(folder)?;
        let inherited_setgid = node.stat.st_mode & 0o2000;
        node.set_owner_and_mode(owner.unwrap_or((0, 0)), 0o755 | inherited_setgid)?;
    }
    if !root.node(path)?.kind().is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(())
}

/// `mkdir -p`, as root.
pub fn make_folder(root: &Root, path: &str) -> Result<()> {
    let made = root
        .resolve(Path::new(path))
        .and_then(|path| make_folders(root, &path, None));
    made.map_err(|error| Error::invalid(format!("cannot mkdir {path}: {error}")))
}

/// Removes the files for whose relative paths `is_unwanted` holds, and such folders unless something stays in them.
pub fn remove_where(root: &Root, is_unwanted: impl Fn(&Path) -> bool) -> Result<()> {
    let remove = || {
        let mut unwanted = Vec::new();
        walk(&root.node(Path::new(""))?, Path::new(""), |entry| {
            if entry.depth > 0 && is_unwanted(entry.path) {
                unwanted.push((entry.path.to_owned(), entry.node.kind().is_dir()));
            }
            Ok(())
        })?;
        for (path, is_folder) in unwanted.into_iter().rev() {
            let place = root.place(&path, false)?;
            let mut flags = rustix::fs::AtFlags::empty();
            flags.set(rustix::fs::AtFlags::REMOVEDIR, is_folder);
            match rustix::fs::unlinkat(&place.dir, &place.name, flags) {
                Ok(()) | Err(rustix::io::Errno::NOTEMPTY) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok::<_, io::Error>(())
    };
    remove().doing("remove the ignored files")
}
