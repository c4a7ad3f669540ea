//! Reads from a task's mounts in which places it keeps data on its node.

use std::path::{Path, PathBuf};

use raft_store::State;
use swarm_wire::pb;

use super::record::{self, FOLDER, User, VOLUME};
use super::spec::{LABEL, label};
use crate::ext::TaskExt as _;
use crate::template;

/// Longer names are not recorded.
const MAX_NAME: usize = 255;

pub(super) struct Mounted {
    /// `volume/NAME` or `folder/PATH`.
    pub place: String,
    pub is_read_only: bool,
    /// All slots of the service use this name.
    pub is_shared: bool,
    /// The name of a volume that takes its data along when it is removed, if the name is the same on all nodes.
    pub plain_volume: Option<String>,
}

impl Mounted {
    pub fn is_folder(&self) -> bool {
        self.place.starts_with(FOLDER)
    }
}

pub(super) fn all_mounts(spec: Option<&pb::TaskSpec>) -> &[pb::Mount] {
    match spec.and_then(|spec| spec.runtime.as_ref()) {
        Some(pb::task_spec::Runtime::Container(container)) => &container.mounts,
        _ => &[],
    }
}

fn mounts(spec: Option<&pb::TaskSpec>) -> impl Iterator<Item = &pb::Mount> {
    all_mounts(spec).iter().filter(|mount| keeps_data(mount))
}

fn driver(mount: &pb::Mount) -> Option<&pb::Driver> {
    mount.volume_options.as_ref()?.driver_config.as_ref()
}

/// Whether the mount's data stays on the node, for the task's successor.
fn keeps_data(mount: &pb::Mount) -> bool {
    let source = &mount.source;
    if source.is_empty() || source.contains(".Task.ID") || source.contains(".Task.Name") {
        return false;
    }
    let is_local = |driver: &pb::Driver| {
        let kind = driver.options.get("type").map_or("", String::as_str);
        matches!(driver.name.as_str(), "" | "local")
            && !matches!(kind, "nfs" | "nfs4" | "cifs" | "ceph" | "tmpfs")
    };
    match mount.r#type() {
        pb::mount::Type::Volume => driver(mount).is_none_or(is_local),
        pb::mount::Type::Bind => !is_without_data(source),
        _ => false,
    }
}

/// Whether `path` is in a folder that a boot empties, or that the kernel fills.
pub fn is_without_data(path: &str) -> bool {
    let folders = ["/dev", "/proc", "/run", "/sys", "/var/run", "/var/lock"];
    let is_below = |top: &&str| Path::new(path).starts_with(top);
    // udisks mounts disks there.
    let disks = ["/run/media", "/var/run/media"];
    folders.iter().any(is_below) && !disks.iter().any(is_below)
}

/// Lists the named local volumes, with their templates.
pub(super) fn volume_names(spec: Option<&pb::TaskSpec>) -> Vec<&str> {
    let volumes = mounts(spec).filter(|mount| mount.r#type() == pb::mount::Type::Volume);
    volumes.map(|mount| mount.source.as_str()).collect()
}

/// Whether the task may need a home, as far as the task itself tells.
pub(crate) fn may_have_home(task: &pb::Task) -> bool {
    let annotations = task.service_annotations.as_ref();
    annotations.is_some_and(|a| a.labels.contains_key(LABEL))
        || !volume_names(task.spec.as_ref()).is_empty()
}

pub(crate) fn writes_data(spec: Option<&pb::TaskSpec>) -> bool {
    mounts(spec).any(|mount| !mount.readonly)
}

pub(super) fn folder(path: &str) -> String {
    let path = PathBuf::from_iter(Path::new(path).components());
    format!("{FOLDER}{}", path.display())
}

/// Whether a task has a volume that its successor will not get.
pub(super) fn has_anonymous_volume(spec: Option<&pb::TaskSpec>) -> bool {
    let is_anonymous =
        |mount: &pb::Mount| mount.r#type() == pb::mount::Type::Volume && mount.source.is_empty();
    all_mounts(spec).iter().any(is_anonymous)
}

pub(super) fn mounted(task: &pb::Task) -> Vec<Mounted> {
    let mut all = Vec::new();
    for mount in mounts(task.spec.as_ref()) {
        let source = &mount.source;
        let has_slot = source.contains(".Task.Slot");
        // A name that depends on the node keeps its template.
        let is_by_node = source.contains(".Node.") || has_slot && task.slot == 0;
        let mut name = source.clone();
        if !is_by_node && let Ok(expanded) = template::without_node(task, source) {
            name = expanded;
        }
        if name.len() > MAX_NAME {
            continue;
        }
        let is_folder = mount.r#type() == pb::mount::Type::Bind;
        let has_device = driver(mount).is_some_and(|driver| driver.options.contains_key("device"));
        let place = if is_folder {
            folder(&name)
        } else {
            format!("{VOLUME}{name}")
        };
        all.push(Mounted {
            place,
            is_read_only: mount.readonly,
            is_shared: !has_slot || is_by_node,
            plain_volume: (!is_folder && !has_device && !is_by_node).then_some(name),
        });
    }
    all
}

/// Like [`mounted`], but a job or a reader seeks a part of a service's folder where that folder is.
pub(super) fn sought(state: &State, task: &pb::Task) -> Vec<Mounted> {
    let mut all = mounted(task);
    for mount in &mut all {
        if mount.is_read_only || task.job_iteration.is_some() {
            mount.place = record::enclosing(state, &mount.place).to_owned();
        }
    }
    all
}

/// Whether one task writes to a place that the other mounts.
pub(crate) fn share_data(writer: &pb::Task, other: &pb::Task) -> bool {
    let theirs = mounted(other);
    let mut written = mounted(writer).into_iter().filter(|own| !own.is_read_only);
    written.any(|own| theirs.iter().any(|their| their.place == own.place))
}

/// Lists the places in which a task is recorded. Only the label says that a folder has data.
pub(super) fn written(task: &pb::Task) -> Vec<String> {
    let has_label = label(task.service_annotations.as_ref()) == Some(true);
    let mut all = mounted(task);
    all.retain(|mount| !mount.is_read_only && (has_label || !mount.is_folder()));
    if all.is_empty() {
        return vec![user(task).own_place()];
    }
    all.into_iter().map(|mount| mount.place).collect()
}

pub(super) fn user(task: &pb::Task) -> User {
    let (service, slot) = task.named_slot();
    User {
        service: service.to_owned(),
        slot: if task.job_iteration.is_some() {
            0
        } else {
            slot
        },
    }
}

/// Returns a task as a service would get it in a slot.
pub(super) fn task_of(service: &pb::Service, slot: u64) -> pb::Task {
    let spec = service.spec.clone().unwrap_or_default();
    pb::Task {
        service_id: service.id.clone(),
        job_iteration: super::spec::is_job(&spec).then(pb::Version::default),
        service_annotations: spec.annotations,
        spec: spec.task,
        slot,
        ..Default::default()
    }
}

#[test]
fn disks_below_run_have_data() {
    assert!(is_without_data("/var/run/docker.sock"));
    assert!(!is_without_data("/run/media/admin/disk"));
}
