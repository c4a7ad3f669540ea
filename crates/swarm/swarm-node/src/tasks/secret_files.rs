//! A task's secrets and configs: files on a tmpfs that only root can read, each bind-mounted into the container.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::SecretFile;
use engine_types::{Error, Result};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};
use swarm::agent::Dependencies;
use swarm::template::Context;
use swarm_wire::pb;

pub struct SecretFiles {
    dir: PathBuf,
}

/// One secret or config.
struct Item {
    /// Path in the container.
    target: PathBuf,
    data: Vec<u8>,
    uid: u32,
    gid: u32,
    mode: u32,
}

impl Item {
    /// A relative file name is relative to `base`.
    fn new(base: &str, file: &pb::FileTarget, data: Vec<u8>) -> Result<Self> {
        let id = |what: &str, text: &str| match text {
            "" => Ok(0),
            text => text.parse().map_err(|_| {
                Error::invalid(format!("{what} of {} is not a number: {text:?}", file.name))
            }),
        };
        Ok(Self {
            target: Path::new(base).join(&file.name),
            data,
            uid: id("owner", &file.uid)?,
            gid: id("group", &file.gid)?,
            mode: file.mode,
        })
    }
}

impl SecretFiles {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Writes the secrets and configs that the task refers to. Leaves nothing behind on failure.
    pub fn write(
        &self,
        spec: &pb::ContainerSpec,
        templates: &Context,
        dependencies: &Arc<dyn Dependencies>,
    ) -> Result<Vec<SecretFile>> {
        let items = items(spec, templates, dependencies)?;
        if items.is_empty() {
            return Ok(Vec::new());
        }
        self.write_items(&items)
            .inspect_err(|_| self.remove())
            .map_err(|e| {
                Error::system(format!(
                    "cannot write the task's secrets and configs to {}: {e}",
                    self.dir.display()
                ))
            })
    }

    fn write_items(&self, items: &[Item]) -> std::io::Result<Vec<SecretFile>> {
        self.remove();
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)?;
        // Containers inherit the flags, as Docker's do. Scripts are often mounted as configs, so NOEXEC would break them.
        mount("tmpfs", &self.dir, "tmpfs", MountFlags::empty(), None)?;
        // Until now, only the folder above has kept other users out.
        fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o700))?;
        let mut files = Vec::new();
        for (i, item) in items.iter().enumerate() {
            let path = self.dir.join(i.to_string());
            fs::write(&path, &item.data)?;
            chown(&path, Some(item.uid), Some(item.gid))?;
            // Set after the file is created, because the umask applies to its creation.
            fs::set_permissions(&path, fs::Permissions::from_mode(item.mode & 0o777))?;
            files.push(SecretFile {
                source: path,
                target: item.target.clone(),
            });
        }
        self.make_read_only()?;
        Ok(files)
    }

    /// A process that another thread has just started keeps the files open for writing until its `exec`.
    fn make_read_only(&self) -> rustix::io::Result<()> {
        let deadline = Instant::now() + Duration::from_secs(2);
        loop {
            match mount_remount(&self.dir, MountFlags::RDONLY, c"") {
                Err(Errno::BUSY) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(2))
                }
                result => return result,
            }
        }
    }

    /// Removes the files if there are any.
    pub fn remove(&self) {
        // Detach, because a container that is just exiting may still hold a bind mount.
        let _ = unmount(&self.dir, UnmountFlags::DETACH);
        let _ = fs::remove_dir(&self.dir);
    }
}

fn items(
    spec: &pb::ContainerSpec,
    templates: &Context,
    dependencies: &Arc<dyn Dependencies>,
) -> Result<Vec<Item>> {
    let missing = |kind: &str, name: &str| {
        Error::system(format!("{kind} {name} was not assigned to this node"))
    };
    let expand = |kind: &str, name: &str, templating: Option<pb::Driver>, data: Vec<u8>| {
        let expanded = templates.payload(templating.as_ref(), data, spec, dependencies);
        expanded
            .map_err(|e| Error::invalid(format!("failed to expand templated {kind} {name}: {e}")))
    };
    let mut items = Vec::new();
    for r in &spec.secrets {
        let Some(pb::secret_reference::Target::File(file)) = &r.target else {
            continue;
        };
        let name = &r.secret_name;
        let secret = dependencies.secret(&r.secret_id);
        let secret = secret.ok_or_else(|| missing("secret", name))?;
        let secret = secret.spec.unwrap_or_default();
        let data = expand("secret", name, secret.templating, secret.data)?;
        items.push(Item::new("/run/secrets", file, data)?);
    }
    for r in &spec.configs {
        let Some(pb::config_reference::Target::File(file)) = &r.target else {
            continue;
        };
        let name = &r.config_name;
        let config = dependencies.config(&r.config_id);
        let config = config.ok_or_else(|| missing("config", name))?;
        let config = config.spec.unwrap_or_default();
        let data = expand("config", name, config.templating, config.data)?;
        items.push(Item::new("/", file, data)?);
    }
    Ok(items)
}
