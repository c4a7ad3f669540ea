//! `docker cp` and `docker export`, for containers that run or not. No path leads out of the container's root.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine_types::{Base64, Error, Result};
use rustix::fs::{FileType, OFlags};
use serde_json::json;
use tokio::sync::{OwnedMutexGuard, mpsc};

use crate::archive::chunks::{ChunkReader, ChunkWriter, Chunks};
use crate::archive::{compression, pack, unpack};
use crate::container::user::resolve_user;
use crate::engine::{Engine, Inner};
use crate::error::{Doing, blocking};
use crate::files::node::Node;
use crate::files::overlay;
use crate::files::root::{Root, clean};
use crate::model::mount;
use crate::model::record::Record;
use crate::state::container::Container;

impl Engine {
    /// Copies files out of a container: returns Docker's `X-Docker-Container-Path-Stat` header and a tar.
    pub async fn archive_get(&self, id: &str, path: &str) -> Result<(String, Chunks)> {
        let container = self.inner.containers.find(id)?;
        let follow = names_folder(Path::new(path));
        let view = View::open(&self.inner, &container, path, follow).await?;
        let (name, path) = (path.to_owned(), path.to_owned());
        let called = id.to_owned();
        let (view, from, header) = blocking(move || {
            let from =
                Source::find(&view, follow).map_err(|error| not_found(error, &path, &called))?;
            let header = from.header(&path, &view)?;
            Ok((view, from, header))
        })
        .await?;
        let event = [("path", name.clone())];
        self.inner.event(&container, "archive-path", &event);
        Ok((header, send(view, from, archived_name(&name))))
    }

    /// Returns the root file system as a tar, without volumes and other mounts.
    pub async fn export(&self, id: &str) -> Result<Chunks> {
        let container = self.inner.containers.find(id)?;
        let view = View::rootfs(&self.inner, &container).await?;
        let what = format!("export container {}", container.id);
        let (view, from) = blocking(move || {
            let from = Source::find(&view, true).doing(what)?;
            Ok((view, from))
        })
        .await?;
        self.inner.event(&container, "export", &[]);
        Ok(send(view, from, String::new()))
    }

    /// Unpacks a tar into a folder of the container. With `as_user`, the container's user owns the files, otherwise the owners
    /// in the tar do. With `keep_folders`, no file replaces a folder, and no folder a file.
    pub async fn archive_put(
        &self,
        id: &str,
        path: &str,
        as_user: bool,
        keep_folders: bool,
        body: Chunks,
    ) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        let user = container.with(|record| record.config.user.clone());
        let owner = match as_user && !user.is_empty() {
            true => {
                let root = View::open(&self.inner, &container, "/", true).await?;
                Some(blocking(move || root.find_user(&user)).await?)
            }
            false => None,
        };
        let view = View::open(&self.inner, &container, path, true).await?;
        container.with(|record| check_writable(record, &view.in_container(&view.path)))?;
        let event = [("path", path.to_owned())];
        self.inner.event(&container, "extract-to-dir", &event);
        let (path, called) = (path.to_owned(), id.to_owned());
        blocking(move || {
            let what = |error| not_found(error, &path, &called);
            if !view.root.node(&view.path).map_err(what)?.kind().is_dir() {
                return Err(Error::invalid("extraction point is not a directory"));
            }
            let prefix = clean(&view.path).unwrap_or_default();
            let options = unpack::Options {
                prefix: &prefix,
                whiteouts: false,
                split: None,
                owner,
                keep_folders,
            };
            let stream = compression::reader(ChunkReader::new(body))?;
            unpack::unpack(stream, &view.root, options)
                .map(drop)
                .map_err(|error| unpack::failed("copy into the container", &error))
        })
        .await
    }
}

/// Sends a tree as a tar whose first entry is `name`, in the background. `view` must live until the last byte is read.
fn send(view: View, from: Source, name: String) -> Chunks {
    let (send, receive) = mpsc::channel(8);
    tokio::task::spawn_blocking(move || {
        let mut out = ChunkWriter::new(send);
        let result = pack::write(&from.0, Path::new(&name), &mut out);
        let result = result.doing("archive the container's files");
        out.finish(result);
        drop(view);
    });
    receive
}

fn not_found(error: std::io::Error, path: &str, container: &str) -> Error {
    match error.kind() {
        std::io::ErrorKind::NotFound => Error::not_found(format!(
            "Could not find the file {path} in container {container}"
        )),
        std::io::ErrorKind::NotADirectory => {
            Error::system(format!("{path} in container {container}: not a directory"))
        }
        _ => Error::system(format!("{path} in container {container}: {error}")),
    }
}

/// The name of a tar's first entry: the last part of the requested path, even if that is a link.
fn archived_name(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    match path.trim_end_matches('/').rsplit('/').next() {
        Some(".") => ".".to_owned(),
        _ => parts.pop().unwrap_or("/").to_owned(),
    }
}

/// `link/` and `link/.` mean the folder that a link points at, `link` means the link.
fn names_folder(path: &Path) -> bool {
    let text = path.as_os_str().as_bytes();
    text.ends_with(b"/") || text.ends_with(b"/.")
}

/// The innermost mount that contains a path, and the path inside it.
fn mount_of<'a>(
    record: &'a Record,
    path: &'a Path,
) -> Option<(&'a mount::ContainerMount, &'a Path)> {
    let inside =
        |m: &'a mount::ContainerMount| Some((m, path.strip_prefix(&m.point.destination).ok()?));
    let inside = record.mounts.iter().filter_map(inside);
    inside.max_by_key(|(m, _)| m.point.destination.len())
}

fn check_writable(record: &Record, path: &Path) -> Result<()> {
    let what = match mount_of(record, path) {
        Some((mounted, _)) if !mounted.point.rw => "mounted volume",
        None if record.host_config.readonly_rootfs => "container rootfs",
        _ => return Ok(()),
    };
    Err(Error::invalid(format!("{what} is marked read-only")))
}

/// Access to a container's file system. What is mounted for it stays mounted as long as this lives.
struct View {
    root: Root,
    /// Path of `root` in the container: `/`, or where a volume is mounted.
    base: PathBuf,
    /// The requested path inside `root`. Only its last part may be a link.
    path: PathBuf,
    mounted: Option<Box<dyn std::any::Any + Send>>,
}

struct MountedRootfs {
    target: PathBuf,
    /// Keeps the container from starting meanwhile.
    _lock: OwnedMutexGuard<()>,
}

impl Drop for MountedRootfs {
    fn drop(&mut self) {
        if let Err(error) = overlay::unmount(&self.target) {
            tracing::warn!(path = %self.target.display(), %error, "failed to unmount");
        }
    }
}

impl View {
    /// Opens the root or volume that has `path`. Links in `path` are followed, the last part only if `follow`.
    async fn open(
        inner: &Arc<Inner>,
        container: &Arc<Container>,
        path: &str,
        follow: bool,
    ) -> Result<Self> {
        if path.is_empty() {
            return Err(Error::invalid("bad parameter: the path is empty"));
        }
        let what = "open the container's file system";
        let mut view = match container.process() {
            Some(process) => Self::new(process.open_root()?),
            None => Self::rootfs(inner, container).await?,
        };
        view.path = resolve(&view.root, Path::new(path), follow)
            .map_err(|error| not_found(error, path, &container.id))?;
        if view.mounted.is_none() {
            return Ok(view);
        }
        // The volumes of a stopped container are not mounted: read from their own folders.
        let record = container.record();
        let inside = mount_of(&record, &view.path);
        let Some((mounted, rest)) = inside.filter(|(m, _)| m.point.r#type != "tmpfs") else {
            return Ok(view);
        };
        let (inner, mut mounts) = (inner.clone(), [mounted.clone()]);
        let (base, rest) = (PathBuf::from(&mounted.point.destination), rest.to_owned());
        let (path, id) = (path.to_owned(), container.id.clone());
        // A task, so that the volume is also unmounted if the client goes away.
        let opened = boxed::spawn(async move {
            let user = engine_types::id::random()?;
            let mounted = inner.volumes.mount(&user, &mut mounts).await;
            let (volumes, again) = (inner.clone(), mounts.clone());
            let sources = user.clone();
            let open = move || {
                let sources = inner.open_sources(&sources, &mut mounts)?;
                let source = Path::new(&mounts[0].point.source);
                let (root, base, rest) = match (source.parent(), source.file_name()) {
                    // A single file.
                    (Some(folder), Some(name)) if !source.is_dir() => (
                        folder,
                        base.parent().unwrap_or(&base),
                        Path::new(name).join(rest),
                    ),
                    _ => (source, base.as_path(), rest),
                };
                let root = Root::open(root).doing(what)?;
                Ok(Self {
                    base: base.to_owned(),
                    path: resolve(&root, &rest, follow)
                        .map_err(|error| not_found(error, &path, &id))?,
                    mounted: Some(Box::new(sources)),
                    ..Self::new(root)
                })
            };
            let view = match mounted {
                Ok(()) => blocking(open).await,
                Err(error) => Err(error),
            };
            // The open descriptor keeps the file system alive.
            volumes.volumes.unmount(&user, &again).await;
            view
        });
        opened.await.doing(what)?
    }

    fn new(root: Root) -> Self {
        Self {
            root,
            base: PathBuf::from("/"),
            path: PathBuf::from("/"),
            mounted: None,
        }
    }

    /// The root file system without volumes and other mounts.
    async fn rootfs(inner: &Arc<Inner>, container: &Arc<Container>) -> Result<Self> {
        let what = "open the container's file system";
        let lifecycle = container.lifecycle.clone().lock_owned().await;
        if container.process().is_some() {
            return Ok(Self::new(
                Root::open(&inner.rootfs(&container.id)).doing(what)?,
            ));
        }
        let record = container.record();
        let (inner, id) = (inner.clone(), container.id.clone());
        blocking(move || {
            inner.mount_rootfs(&id, &record)?;
            let target = inner.rootfs(&id);
            let mounted = MountedRootfs {
                target: target.clone(),
                _lock: lifecycle,
            };
            Ok(Self {
                mounted: Some(Box::new(mounted)),
                ..Self::new(Root::open(&target).doing(what)?)
            })
        })
        .await
    }

    /// Looks up the ids of a user and its group.
    fn find_user(&self, user: &str) -> Result<(u32, u32)> {
        let user = resolve_user(&self.root, user, &[])?;
        Ok((user.uid, user.gid))
    }

    /// The path in the container of a path inside `root`.
    fn in_container(&self, path: &Path) -> PathBuf {
        self.base.join(path.strip_prefix("/").unwrap_or(path))
    }
}

/// Follows the links in a path, the last part only if `follow`.
fn resolve(root: &Root, path: &Path, follow: bool) -> std::io::Result<PathBuf> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if !follow => Ok(root.resolve(parent)?.join(name)),
        _ => root.resolve(path),
    }
}

/// The file or tree to archive.
struct Source(Node);

impl Source {
    fn find(view: &View, folder: bool) -> std::io::Result<Self> {
        let kind = if folder {
            OFlags::DIRECTORY
        } else {
            OFlags::NOFOLLOW
        };
        Node::new(view.root.open_at(&view.path, OFlags::PATH | kind)?).map(Self)
    }

    /// Docker's `X-Docker-Container-Path-Stat`.
    fn header(&self, path: &str, view: &View) -> Result<String> {
        let target = match self.0.kind() {
            // The client follows the link by this path.
            FileType::Symlink => {
                let target = view.root.resolve(&view.path).doing("follow the link")?;
                view.in_container(&target).to_string_lossy().into_owned()
            }
            _ => String::new(),
        };
        let mtime = jiff::Timestamp::from_second(self.0.stat.st_mtime).unwrap_or_default();
        let stat = json!({
            "name": archived_name(path),
            "size": self.0.size(),
            "mode": go_mode(self.0.stat.st_mode),
            "mtime": mtime.to_string(),
            "linkTarget": target,
        });
        match serde_json::to_value(Base64(stat.to_string().into_bytes())) {
            Ok(serde_json::Value::String(text)) => Ok(text),
            _ => Err(Error::system("the path's header can't be encoded")),
        }
    }
}

/// Translates a mode to the bits of Go's `os.FileMode`.
fn go_mode(mode: u32) -> u32 {
    let kind = match FileType::from_raw_mode(mode) {
        FileType::Directory => 1 << 31,
        FileType::Symlink => 1 << 27,
        FileType::BlockDevice => 1 << 26,
        FileType::CharacterDevice => (1 << 26) | (1 << 21),
        FileType::Fifo => 1 << 25,
        FileType::Socket => 1 << 24,
        _ => 0,
    };
    let special = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)]
        .into_iter()
        .filter(|(bit, _)| mode & bit != 0)
        .fold(0, |all, (_, go)| all | go);
    kind | special | (mode & 0o777)
}
