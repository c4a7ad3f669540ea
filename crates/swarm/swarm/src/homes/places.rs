//! Reads from a task's mounts in which places it keeps data.

use std::cell::LazyCell;
use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use swarm_wire::pb;
use swarm_wire::pb::mount::bind_options::Propagation;

use super::spec::{is_job, label};
use crate::template::Context;

/// No path is longer.
const MAX_NAME: usize = 4096;
/// File systems that several hosts can mount at once. Any other one counts as this node's.
const SHARED: &str = "afs beegfs ceph cifs fuse.ceph fuse.ceph-fuse fuse.gcsfuse fuse.geesefs fuse.glusterfs fuse.juicefs \
                      fuse.lizardfs fuse.mfs fuse.moosefs fuse.rclone fuse.s3fs fuse.seaweedfs fuse.sshfs gfs2 glusterfs gpfs \
                      lustre nfs nfs4 ocfs2 smb3";

/// The name of a volume, or the path of a folder or file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Place(String);

impl Place {
    pub fn new(name: &str) -> Self {
        if !name.starts_with('/') {
            return Self(name.to_owned());
        }
        let path = PathBuf::from_iter(Path::new(name).components());
        Self(path.display().to_string())
    }

    pub fn name(&self) -> &str {
        &self.0
    }

    pub fn is_folder(&self) -> bool {
        self.0.starts_with('/')
    }

    /// Whether it is `other`, or lies in that folder.
    pub fn is_within(&self, other: &Self) -> bool {
        self == other || other.is_folder() && Path::new(&self.0).starts_with(&other.0)
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.is_within(other) || other.is_within(self)
    }

    pub(super) fn parent(&self) -> Option<Self> {
        let parent = Path::new(&self.0).parent()?.to_str()?;
        self.is_folder().then(|| Self(parent.to_owned()))
    }

    /// Whether each node expands the name for itself.
    pub(super) fn is_by_node(&self) -> bool {
        self.0.contains("{{")
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where the spec says that a mount's data is. Only a node can tell that a folder is a share, or that a plugin keeps data on it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Storage {
    Node,
    Plugin,
    Share,
}

#[derive(Clone)]
pub struct Mounted {
    pub place: Place,
    /// Its position among the mounts of the spec.
    pub index: usize,
    pub is_read_only: bool,
    /// The task may be the one that mounts a file system there.
    pub has_shared_propagation: bool,
    /// All slots of the service use this name.
    pub(super) is_common: bool,
    pub(super) storage: Storage,
    /// It is a volume that takes its data along when it is removed, and has the same name on all nodes.
    pub(super) is_plain_volume: bool,
}

pub(super) fn container(spec: Option<&pb::TaskSpec>) -> Option<&pb::ContainerSpec> {
    match spec?.runtime.as_ref()? {
        pb::task_spec::Runtime::Container(container) => Some(container),
        _ => None,
    }
}

pub(super) fn all_mounts(spec: Option<&pb::TaskSpec>) -> &[pb::Mount] {
    container(spec).map_or(&[], |container| &container.mounts)
}

fn driver(mount: &pb::Mount) -> Option<&pb::Driver> {
    mount.volume_options.as_ref()?.driver_config.as_ref()
}

/// Returns `None` if the mount has no data for the task's successor.
fn storage(task: &pb::Task, mount: &pb::Mount) -> Option<Storage> {
    let source = &mount.source;
    if source.is_empty() || source.contains(".Task.ID") || source.contains(".Task.Name") {
        return None;
    }
    if mount.r#type() == pb::mount::Type::Bind {
        let is_wanted = label(task.service_annotations.as_ref()) == Some(true);
        let has_data = !is_without_data(source) && (is_wanted || !is_system_folder(source));
        return has_data.then_some(Storage::Node);
    }
    if mount.r#type() != pb::mount::Type::Volume {
        return None;
    }
    let Some(driver) = driver(mount) else {
        return Some(Storage::Node);
    };
    match (
        &*driver.name,
        driver.options.get("type").map(String::as_str),
    ) {
        ("" | "local", Some("tmpfs")) => None,
        ("" | "local", Some(kind)) if is_shared_file_system(kind) => Some(Storage::Share),
        ("" | "local", _) => Some(Storage::Node),
        _ => Some(Storage::Plugin),
    }
}

pub fn is_shared_file_system(name: &str) -> bool {
    SHARED.split(' ').any(|shared| shared == name)
}

fn is_below(path: &str, tops: &str) -> bool {
    tops.split(' ').any(|top| Path::new(path).starts_with(top))
}

/// Whether `path` is in a folder that a boot empties, or that the kernel fills.
pub fn is_without_data(path: &str) -> bool {
    // udisks mounts disks in /run/media.
    is_below(path, "/dev /proc /run /sys /var/run /var/lock")
        && !is_below(path, "/run/media /var/run/media")
}

/// Whether every host has `path` for itself.
pub fn is_system_folder(path: &str) -> bool {
    const TREES: &str = "/bin /boot /lib /lib64 /sbin /usr/bin /usr/lib /usr/sbin /usr/share/zoneinfo /var/log \
                         /etc/ssl/certs /var/lib/docker/containers";
    const SINGLE: &str = "/ /etc /tmp /usr /var /var/tmp /var/lib/docker /var/lib/docker/volumes /var/lib/pontoon \
                          /var/lib/pontoon/volumes /etc/group /etc/hostname /etc/hosts /etc/localtime /etc/machine-id \
                          /etc/os-release /etc/passwd /etc/resolv.conf /etc/timezone";
    let mut single = SINGLE.split(' ');
    is_below(path, TREES) || single.any(|own| Path::new(path) == Path::new(own))
}

pub(crate) fn has_data(task: &pb::Task) -> bool {
    let mut mounts = all_mounts(task.spec.as_ref()).iter();
    mounts.any(|mount| storage(task, mount).is_some())
}

pub(crate) fn writes_data(task: &pb::Task) -> bool {
    let mut mounts = all_mounts(task.spec.as_ref()).iter();
    mounts.any(|mount| !mount.readonly && storage(task, mount).is_some())
}

/// Lists the mounts with data, shares among them.
pub fn mounted(task: &pb::Task) -> Vec<Mounted> {
    let mut all = Vec::new();
    let context = LazyCell::new(|| Context::for_mount_sources(task, &Default::default()));
    for (index, mount) in all_mounts(task.spec.as_ref()).iter().enumerate() {
        let Some(storage) = storage(task, mount) else {
            continue;
        };
        let source = &mount.source;
        let has_slot = source.contains(".Task.Slot");
        // A name that depends on the node keeps its template.
        let is_by_node = source.contains(".Node.") || has_slot && task.slot == 0;
        let mut name = source.clone();
        if !is_by_node
            && source.contains("{{")
            && let Ok(expanded) = context.expand(source)
        {
            name = expanded;
        }
        if name.len() > MAX_NAME {
            continue;
        }
        let place = Place::new(&name);
        let has_device = driver(mount).is_some_and(|driver| driver.options.contains_key("device"));
        let is_plain = storage == Storage::Node && !has_device && !is_by_node;
        all.push(Mounted {
            is_plain_volume: is_plain && !place.is_folder(),
            place,
            index,
            is_read_only: mount.readonly,
            has_shared_propagation: mount.bind_options.as_ref().is_some_and(|own| {
                matches!(
                    own.propagation(),
                    Propagation::Shared | Propagation::Rshared
                )
            }),
            is_common: !has_slot || is_by_node,
            storage,
        });
    }
    all
}

/// Lists the mounts whose data may be on a node.
pub(super) fn local(task: &pb::Task) -> Vec<Mounted> {
    let mut all = mounted(task);
    all.retain(|mount| mount.storage != Storage::Share);
    all
}

pub(super) fn written(task: &pb::Task) -> Vec<Place> {
    let written = local(task).into_iter().filter(|mount| !mount.is_read_only);
    written.map(|mount| mount.place).collect()
}

/// Returns a task as a service would get it in a slot.
pub(super) fn task_of(service: &pb::Service, slot: u64) -> pb::Task {
    let spec = service.spec.clone().unwrap_or_default();
    pb::Task {
        service_id: service.id.clone(),
        job_iteration: is_job(&spec).then(pb::Version::default),
        service_annotations: spec.annotations,
        spec: spec.task,
        slot,
        ..Default::default()
    }
}

#[test]
fn the_hosts_own_folders_have_no_data() {
    assert!(is_without_data("/var/run/docker.sock"));
    assert!(!is_without_data("/run/media/admin/disk"));
    for path in ["/", "/var/log/nginx", "/etc/localtime", "/var/lib/docker/"] {
        assert!(is_system_folder(path), "{path}");
    }
    for path in ["/etc/letsencrypt", "/tmp/db", "/var/lib/mysql", "/library"] {
        assert!(!is_system_folder(path), "{path}");
    }
}
