//! A container's files as its processes see them, whether it runs or not.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine_types::{Error, Result};
use tokio::sync::oneshot;

use crate::engine::Inner;
use crate::error::{Doing, blocking};
use crate::files::mount_tree::{self, MountTree, clone_mount, make_read_only};
use crate::files::overlay;
use crate::files::root::Root;
use crate::model::mount::{ContainerMount, Submounts};
use crate::state::container::Container;

const WHAT: &str = "open the container's file system";

pub(super) struct View {
    pub root: Root,
    /// As long as this lives, a stopped container's file systems stay mounted, and it cannot start.
    _in_use: Option<oneshot::Sender<()>>,
}

impl View {
    /// Opens the root file system: alone, or with all mounts for access to `path`.
    pub async fn open(
        inner: &Arc<Inner>,
        container: &Arc<Container>,
        path: Option<&str>,
    ) -> Result<Self> {
        if path == Some("") {
            return Err(Error::invalid("bad parameter: the path is empty"));
        }
        let lifecycle = container.lock_lifecycle().await?;
        let rootfs = inner.rootfs(&container.id);
        if let Some(process) = container.process() {
            let root = match path {
                Some(_) => process.open_root()?,
                None => Root::open(&rootfs).doing(WHAT)?,
            };
            return Ok(Self {
                root,
                _in_use: None,
            });
        }
        let inner = inner.clone();
        let container = container.clone();
        let path = path.map(PathBuf::from);
        let (send, opened) = oneshot::channel();
        let (in_use, released) = oneshot::channel();
        // A task, so that everything is also unmounted if the client goes away.
        boxed::spawn(async move {
            let _ = send.send(mount(&inner, &container, path).await);
            let _ = released.await;
            if let Err(error) = blocking(move || overlay::unmount(&rootfs).doing("unmount")).await {
                tracing::warn!(id = container.id, %error, "failed to release the root file system");
            }
            let mounts = container.with(|record| record.mounts.clone());
            inner.volumes.unmount(&container.id, &mounts).await;
            drop(lifecycle);
        });
        Ok(Self {
            root: opened.await.doing(WHAT)??,
            _in_use: Some(in_use),
        })
    }
}

/// Mounts the file systems of a stopped container. A mount that fails is an error only if it lies
/// above or below `path`, so that users can still rescue the other files.
async fn mount(inner: &Arc<Inner>, container: &Container, path: Option<PathBuf>) -> Result<Root> {
    let id = container.id.clone();
    let record = container.record();
    let mut wanted = [files_in_etc(inner, &id), record.mounts.clone()].concat();
    wanted.retain(|mounted| path.is_some() && mounted.point.r#type != "tmpfs");
    // Plugins count their mounts, so a volume with two destinations is mounted once.
    wanted.sort_by(|a, b| a.point.name.cmp(&b.point.name));
    let mut mounts = Vec::new();
    for same in wanted.chunk_by_mut(is_same_volume) {
        let ready = inner.volumes.mount(&id, same).await;
        mounts.extend(same.iter().map(|mounted| (mounted.clone(), ready.clone())));
    }
    // Outer mounts come before inner ones.
    mounts.sort_by_key(|(mounted, _)| Path::new(&mounted.point.destination).components().count());
    let inner = inner.clone();
    blocking(move || {
        inner.mount_rootfs(&id, &record)?;
        let mut failed = Vec::new();
        let root = mount_tree::build(&inner.rootfs(&id), |tree| {
            for (mut mounted, ready) in mounts {
                let target = mounted.point.destination.clone();
                match ready.and_then(|()| attach(&inner, &id, tree, &mut mounted)) {
                    Ok(source) if !mounted.point.rw => {
                        let is_recursive = mounted.submounts != Submounts::Writable;
                        make_read_only(&source, is_recursive)
                            .doing(format!("make {target} read-only"))?;
                    }
                    Ok(_) => {}
                    Err(error) => failed.push((PathBuf::from(target), error)),
                }
            }
            if record.host_config.readonly_rootfs {
                let root = std::fs::File::open(inner.rootfs(&id)).doing(WHAT)?;
                make_read_only(&root.into(), false).doing(WHAT)?;
            }
            Ok(())
        })?;
        let resolve = |path: PathBuf| root.resolve(&path).unwrap_or(path);
        let path = resolve(path.unwrap_or_default());
        for (target, error) in failed {
            let target = resolve(target);
            if target.starts_with(&path) || path.starts_with(&target) {
                return Err(error);
            }
        }
        Ok(root)
    })
    .await
}

fn is_same_volume(a: &ContainerMount, b: &ContainerMount) -> bool {
    a.point.r#type == "volume" && a.point.name == b.point.name
}

fn attach(
    inner: &Inner,
    id: &str,
    tree: &MountTree,
    mounted: &mut ContainerMount,
) -> Result<OwnedFd> {
    let what = format!(
        "mount {} at {}",
        mounted.point.source, mounted.point.destination
    );
    if mounted.point.r#type == "bind" && !mounted.is_shared() {
        let source = Path::new(&mounted.point.source);
        inner
            .volumes
            .used
            .use_path(source, mounted.keeps_submounts())?;
    }
    let _sources = inner.open_sources(id, std::slice::from_mut(mounted))?;
    let source =
        clone_mount(Path::new(&mounted.point.source), !mounted.non_recursive).doing(&what)?;
    tree.attach(&source, Path::new(&mounted.point.destination))
        .doing(&what)?;
    Ok(source)
}

/// Returns the binds of the files that a container has since its first start.
fn files_in_etc(inner: &Inner, id: &str) -> Vec<ContainerMount> {
    let owner = inner.network_owner(id);
    let mut mounts = Vec::new();
    for (name, id) in [("hostname", id), ("hosts", &owner), ("resolv.conf", &owner)] {
        let source = inner.data_dir(id).join(name);
        if source.exists() {
            let mut mounted = ContainerMount::default();
            mounted.point.source = source.to_string_lossy().into_owned();
            mounted.point.destination = format!("/etc/{name}");
            mounted.point.rw = true;
            mounts.push(mounted);
        }
    }
    mounts
}
