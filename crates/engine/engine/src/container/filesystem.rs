//! A container's bundle, root file system, volumes and shared memory: set up before its start, removed after its exit.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine_types::{ErrorKind, Result};

use crate::container::tool_files;
use crate::container::user::resolve_user;
use crate::engine::Inner;
use crate::error::{Doing, blocking};
use crate::files::directory::{TempFolder, remove_dir, set_mode};
use crate::files::mount_points::{mount_points, system_folders};
use crate::files::overlay;
use crate::files::root::Root;
use crate::log::config::file_name;
use crate::log::files::LogFiles;
use crate::model::mount::ContainerMount;
use crate::model::record::Record;
use crate::runtime::cgroup;
use crate::spec::mounts::{self, SHM_DIR};
use crate::spec::user::User;
use crate::state::container::Container;
use crate::volume::fill;
use crate::volume::sources::Sources;
use crate::volume::store::LOCAL;

impl Inner {
    /// Creates the bundle, and mounts the root file system. Returns the process's user.
    pub fn prepare_filesystem(&self, id: &str, record: &Record) -> Result<User> {
        let bundle = self.bundle(id);
        if bundle.exists() {
            remove_dir(&bundle);
        }
        std::fs::create_dir_all(&bundle).doing("create the bundle")?;
        set_mode(&bundle, 0o700)?;
        let data = self.data_dir(id);
        if let Err(error) = tool_files::describe(&data, id, record) {
            tracing::warn!(id, %error, "monitoring tools may miss this container");
        }
        self.mount_rootfs(id, record)?;
        overlay::check_writable(&self.rootfs(id)).doing("mount the root file system")?;
        if record.host_config.ipc_mode == "shareable" {
            self.mount_shm(&data, record.host_config.shm_size)?;
        }
        let root = Root::open(&self.rootfs(id)).doing("open the root file system")?;
        // `docker cp` or an earlier release may have left a link there.
        system_folders(&root).doing("create the container's mount points")?;
        let groups = record.host_config.group_add.as_deref().unwrap_or_default();
        resolve_user(&root, &record.config.user, groups)
    }

    /// Fills a new container's empty volumes with the image's files at their mount points.
    pub async fn fill_volumes(self: &Arc<Self>, id: &str, record: &Record) -> Result<()> {
        if !record.mounts.iter().any(|m| m.copy_up) {
            return Ok(());
        }
        let mut copied = record.mounts.clone();
        copied.retain(|m| m.copy_up);
        if copied.iter().any(|m| m.point.driver != LOCAL) {
            let (inner, id, record) = (self.clone(), id.to_owned(), record.clone());
            copied = blocking(move || inner.without_needless_mounts(&id, &record, copied)).await?;
        }
        self.volumes.mount(id, &mut copied).await?;
        let _locks = self.volumes.lock_for_filling(&copied).await;
        let (inner, id, record) = (self.clone(), id.to_owned(), record.clone());
        blocking(move || {
            let mut opened = Vec::new();
            for (number, mut mounted) in copied.into_iter().enumerate() {
                let user = format!("{id}-{number}");
                match inner.open_sources(&user, std::slice::from_mut(&mut mounted)) {
                    Ok(sources) => opened.push((mounted, sources)),
                    Err(error) => match error.kind {
                        // The start will say that the subpath is missing or leaves the volume.
                        ErrorKind::NotFound | ErrorKind::InvalidParameter => {}
                        _ => return Err(error),
                    },
                }
            }
            opened.retain(|(mounted, _)| {
                let entries = std::fs::read_dir(&mounted.point.source);
                entries.is_ok_and(|mut entries| entries.next().is_none())
            });
            if opened.is_empty() {
                return Ok(());
            }
            inner.mount_rootfs(&id, &record)?;
            let rootfs = inner.rootfs(&id);
            let filled = Root::open(&rootfs).and_then(|root| {
                opened.iter().try_for_each(|(mounted, _)| {
                    let inside = Path::new(&mounted.point.destination);
                    fill::fill(&root, inside, Path::new(&mounted.point.source))
                })
            });
            overlay::unmount(&rootfs).doing("unmount the root file system")?;
            filled.doing("fill the container's volumes")
        })
        .await
    }

    /// Leaves out the volumes of plugins for which the image has no folder. A plugin may take a disk from its present user to
    /// mount it.
    fn without_needless_mounts(
        &self,
        id: &str,
        record: &Record,
        mut mounts: Vec<ContainerMount>,
    ) -> Result<Vec<ContainerMount>> {
        self.mount_rootfs(id, record)?;
        let rootfs = self.rootfs(id);
        let checked = Root::open(&rootfs).map(|root| {
            mounts.retain(|mounted| {
                let folder = fill::source(&root, Path::new(&mounted.point.destination));
                mounted.point.driver == LOCAL || !matches!(folder, Ok(None))
            });
        });
        overlay::unmount(&rootfs).doing("unmount the root file system")?;
        checked.doing("open the root file system")?;
        Ok(mounts)
    }

    /// Unmounts what is still mounted in the folder of a container that is gone.
    pub fn unmount_leftovers(&self, id: &str) {
        for mount in [self.rootfs(id), self.data_dir(id).join(SHM_DIR)] {
            if let Err(error) = overlay::unmount(&mount) {
                tracing::warn!(path = %mount.display(), %error, "failed to unmount");
            }
        }
    }

    /// [`Sources::open`]. The mounts keep working as long as the result exists.
    pub fn open_sources(&self, user: &str, mounts: &mut [ContainerMount]) -> Result<Sources> {
        let exec_root = &self.config.exec_root;
        Sources::open(exec_root, user, &self.images.layers, mounts)
    }

    pub fn mount_rootfs(&self, id: &str, record: &Record) -> Result<()> {
        let data = self.data_dir(id);
        let target = self.rootfs(id);
        overlay::unmount(&target).doing("unmount a stale root file system")?;
        self.add_mount_points(id, record)?;
        let lower = self.lower_layers(id, record);
        overlay::mount(&lower, &data.join("upper"), &data.join("work"), &target)
            .doing("mount the root file system")
    }

    /// The read-only folders below a container's writable one, topmost first: the mount points, then the image's layers.
    pub fn lower_layers(&self, id: &str, record: &Record) -> Vec<PathBuf> {
        std::iter::once(self.data_dir(id).join("init"))
            .chain(self.images.layers.stack(&record.layers))
            .collect()
    }

    /// Creates the folder `init` with the files that every container has and its image may lack. They are not in the writable
    /// folder because `docker diff` and `docker commit` must not see them.
    fn add_mount_points(&self, id: &str, record: &Record) -> Result<()> {
        let data = self.data_dir(id);
        let (done, new, target) = (data.join("init"), data.join("init-new"), self.rootfs(id));
        if done.exists() {
            return Ok(());
        }
        let what = "create the container's mount points";
        remove_dir(&new);
        std::fs::create_dir(&new).doing(what)?;
        set_mode(&new, 0o755)?;
        let image = &self.lower_layers(id, record)[1..];
        if image.is_empty() {
            mount_points(&new).doing(what)?;
        } else {
            let work = TempFolder::new(&data, "init-work").doing(what)?;
            overlay::mount_volatile(image, &new, work.path(), &target).doing(what)?;
            let created = mount_points(&target);
            overlay::unmount(&target).doing(what)?;
            created.doing(what)?;
        }
        // The files are empty, so the journal has them before the new name. A lost folder is made again.
        disk::rename(&new, &done, disk::Survives::Crash).doing(what)
    }

    fn mount_shm(&self, data: &Path, size: i64) -> Result<()> {
        let target = data.join(SHM_DIR);
        std::fs::create_dir_all(&target).doing("create the shared memory directory")?;
        overlay::unmount(&target).doing("unmount stale shared memory")?;
        let options = format!("mode=1777,{}", mounts::shm_size(size));
        let options = std::ffi::CString::new(options).doing("mount shared memory")?;
        rustix::mount::mount(
            "shm",
            &target,
            "tmpfs",
            rustix::mount::MountFlags::NOEXEC
                | rustix::mount::MountFlags::NOSUID
                | rustix::mount::MountFlags::NODEV,
            Some(options.as_c_str()),
        )
        .doing("mount shared memory")
    }

    pub fn log_files(&self, container: &Container) -> LogFiles {
        let name =
            container.with(|record| file_name(&container.id, &record.host_config.log_config));
        LogFiles::new(self.data_dir(&container.id).join(name))
    }

    /// Removes everything that a container has only while it runs. Goes on when a step fails.
    pub async fn tear_down(&self, container: &Container) {
        let id = &container.id;
        let runtime = container.with(|record| record.host_config.runtime.clone());
        // A PID namespace ends with its first process. With force, runc 1.4 would wait 100 ms all the same.
        let is_empty = self.bundle(id).join(monitor::file::EXIT).exists()
            && container.with(|record| record.host_config.pid_mode.is_empty());
        let files = async {
            // First the runtime, which kills the processes that use the mounts.
            let is_deleted = is_empty && self.runtimes.delete(&runtime, id, false).await.is_ok();
            if !is_deleted && let Err(error) = self.runtimes.delete(&runtime, id, true).await {
                tracing::warn!(id, %error, "OCI runtime failed to delete container");
                // This needs no process, which the host may be short of.
                let host = container.with(|record| record.host_config.clone());
                self.remove_leftovers(id, &host).await;
            }
            let (rootfs, shm, bundle) = (
                self.rootfs(id),
                self.data_dir(id).join(SHM_DIR),
                self.bundle(id),
            );
            let unmounted = blocking(move || {
                overlay::unmount(&rootfs).doing("unmount the root file system")?;
                overlay::unmount(&shm).doing("unmount shared memory")?;
                remove_dir(&bundle);
                Ok(())
            });
            if let Err(error) = unmounted.await {
                tracing::warn!(id, %error, "failed to unmount the container's file systems");
            }
        };
        tokio::join!(files, self.remove_sandbox(id), self.plugin_logs.end_run(id));
        let mounts = container.with(|record| record.mounts.clone());
        self.volumes.unmount(id, &mounts).await;
        self.volumes.announce("unmount", id, &mounts);
        // Remove the parent group with the last container, unless another one is being created in it.
        if let Ok(_cgroups) = self.runtimes.cgroups.try_write()
            && !self
                .containers
                .all()
                .iter()
                .any(|other| other.process().is_some())
        {
            let parent = &self.config.cgroup_parent;
            cgroup::remove_parent(parent, cgroup::unified(parent).as_deref());
        }
    }
}
