//! A task's volumes and folders: whether they are the right ones, and what the leader has to know about them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use engine_types::container::{InspectResponse, Mount, VolumeOptions};
use engine_types::id::is_id;
use engine_types::{Error, ErrorKind, Result};
use swarm::agent::TaskError;
use swarm::homes::{self, IMAGE_VOLUMES, Marks, Mounted};
use swarm_wire::pb;
use swarm_wire::pb::data_report::Kind;

use super::container_request::expanded_spec;
use super::context::NodeContext;
use super::restore;
use crate::data::{self, Claim, ImageVolume, Storage, within_deadline};

/// An image's `VOLUME` in these folders is scratch space, which each task gets anew.
const SCRATCH: [&str; 6] = [
    "/run",
    "/tmp",
    "/var/cache",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

pub struct TaskData {
    task: Arc<pb::Task>,
    context: Arc<NodeContext>,
    /// The [`data::identity`] of each folder at the time when the container ran.
    identities: BTreeMap<String, (u64, u64)>,
    has_run: bool,
}

fn temporary(error: Error) -> TaskError {
    TaskError::Temporary(error.message)
}

/// Lists the claims that the leader has given a task.
pub fn claims(task: &pb::Task) -> Vec<Claim> {
    let marks = Marks::of(task).unwrap_or_default();
    if marks.generations.is_empty() || task.desired_state() >= pb::TaskState::Shutdown {
        return Vec::new();
    }
    let written = homes::mounted(task)
        .into_iter()
        .filter(|mount| !mount.is_read_only);
    let claim = |mount: Mounted| {
        Some(Claim {
            generation: *marks.generations.get(&mount.place)?,
            place: mount.place.to_string(),
            writer: homes::writer(task),
            ..Default::default()
        })
    };
    written.filter_map(claim).collect()
}

impl TaskData {
    pub fn new(task: Arc<pb::Task>, context: Arc<NodeContext>) -> Self {
        Self {
            task,
            context,
            identities: BTreeMap::new(),
            has_run: false,
        }
    }

    /// Lists the mounts with data, each with its name on this node.
    fn mounted(&self) -> Vec<(Mounted, String)> {
        let mounted = homes::mounted(&self.task);
        if mounted.is_empty() {
            return Vec::new();
        }
        let expanded = expanded_spec(&self.task).map_or_default(|spec| spec.mounts);
        let named = |mount: Mounted| {
            let name = expanded.get(mount.index)?.source.clone();
            Some((mount, name))
        };
        mounted.into_iter().filter_map(named).collect()
    }

    /// Refuses to start on an empty stand-in for the task's data, or on a part of it.
    pub async fn check(&self) -> Result<(), TaskError> {
        let gone = self.gone_volumes().await?;
        let mut volumes = self.mounted();
        volumes.retain(|(mount, _)| !mount.place.is_folder());
        let restored = restore::check(&self.context, &self.task, volumes, gone);
        restored.await.map_err(temporary)
    }

    /// Lists the volumes that the task needs and does not find. Fails if a share is absent.
    async fn gone_volumes(&self) -> Result<Vec<String>, TaskError> {
        let engine = &self.context.engine;
        let marks = Marks::of(&self.task).unwrap_or_default();
        let expected = homes::expected_volumes(&self.task);
        let mut gone = Vec::new();
        for (mount, name) in self.mounted() {
            let is_marked = marks.generations.contains_key(&mount.place);
            let is_share = marks.shares.contains(&mount.place);
            let is_borrowed = marks.borrowed.contains(&mount.place);
            let mut is_expected = is_borrowed || expected.contains(&&*name);
            if !is_marked && !is_share && !is_expected || mount.has_shared_propagation {
                continue;
            }
            // A reader or a job would create the volume, and its service would then take that for its own.
            if is_marked && (mount.is_read_only || self.task.job_iteration.is_some()) {
                let ledger = self.context.ledger.read().await.map_err(temporary)?;
                is_expected |= ledger.is_claimed_by_service(&name);
            }
            let mut storage = within_deadline(data::locate(engine, &name))
                .await
                .map_err(temporary)?;
            if is_share && storage == Storage::Missing {
                let located = within_deadline(self.locate_new_volume(&mount, &name)).await;
                storage = located.map_err(temporary)?;
            }
            let is_absent = match &storage {
                Storage::Missing => true,
                Storage::Volume(path) | Storage::Folder(path) => {
                    is_share && data::is_vacant(path).await.map_err(temporary)?
                }
                _ => false,
            };
            if is_absent && is_share {
                return Err(TaskError::Fatal(format!(
                    "{name} is a share on other nodes, but is empty or missing on this one: mount it here too or, \
                     to go on without the share, put a file into it"
                )));
            }
            if is_absent && is_expected {
                gone.push(name);
            }
        }
        Ok(gone)
    }

    /// Tells what the task will get for a volume that this node has never had: a plugin's volume, or what its options mount.
    async fn locate_new_volume(&self, mount: &Mounted, name: &str) -> Result<Storage> {
        let engine = &self.context.engine;
        match engine.volume(name).await {
            Ok(_) => return Ok(Storage::Plugin),
            Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
            Err(_) => {}
        }
        let spec = expanded_spec(&self.task).map_or_default(|spec| spec.mounts);
        let own = spec.into_iter().nth(mount.index);
        match own.and_then(|own| own.volume_options?.driver_config) {
            Some(driver) if !driver.options.is_empty() => {
                data::locate_by_options(engine, &driver.options).await
            }
            _ => Ok(Storage::Missing),
        }
    }

    /// Adds the volumes that the slot's last task had for an image's `VOLUME`, or for a mount without a source.
    pub async fn reuse_image_volumes(&self, image: &str, mounts: &mut Vec<Mount>) -> Result<()> {
        if Marks::of(&self.task).is_none_or(|marks| !marks.has_image_volumes) {
            return Ok(());
        }
        let config = self.context.engine.image_inspect(image).await?.config;
        let declared = config.and_then(|config| config.volumes).unwrap_or_default();
        let ledger = self.context.ledger.read().await?;
        for volume in ledger.of_slot(&self.task.service_id, &homes::slot_key(&self.task)) {
            let is_target = |path: &str| Path::new("/").join(path) == Path::new(&volume.target);
            if !mounts.iter().any(|mount| is_target(&mount.target))
                && declared.keys().any(|path| is_target(path))
            {
                mounts.push(Mount {
                    r#type: "volume".into(),
                    target: volume.target.clone(),
                    ..Mount::default()
                });
            }
            let is_unnamed = |mount: &&mut Mount| {
                is_target(&mount.target) && mount.r#type == "volume" && mount.source.is_empty()
            };
            if let Some(mount) = mounts.iter_mut().find(is_unnamed) {
                mount.source = volume.name;
                // An empty one may have been removed with an earlier task.
                let options: &mut VolumeOptions = mount.volume_options.get_or_insert_default();
                let labels = options.labels.get_or_insert_default();
                labels.insert(engine::ANONYMOUS_VOLUME.into(), String::new());
            }
        }
        Ok(())
    }

    /// Lists the volumes of a container that the service's spec does not name.
    fn unnamed_volumes(&self, container: &InspectResponse) -> Vec<ImageVolume> {
        let mut points = Vec::from_iter(container.mounts.iter().flatten());
        // A name with a template may expand differently by now, as after a change of the host's name.
        points.retain(|point| point.r#type == "volume" && is_id(&point.name));
        if points.is_empty() {
            return Vec::new();
        }
        let Ok(spec) = expanded_spec(&self.task) else {
            return Vec::new();
        };
        points.retain(|point| spec.mounts.iter().all(|mount| mount.source != point.name));
        let volumes = points.into_iter().map(|point| ImageVolume {
            name: point.name.clone(),
            service_id: self.task.service_id.clone(),
            slot: homes::slot_key(&self.task),
            target: point.destination.clone(),
        });
        volumes.collect()
    }

    /// Lists those of them that are for the slot's next task.
    fn image_volumes(&self, container: &InspectResponse) -> Vec<ImageVolume> {
        if homes::has_opted_out(&self.task) || self.task.job_iteration.is_some() {
            return Vec::new();
        }
        let mut volumes = self.unnamed_volumes(container);
        volumes.retain(|volume| {
            !SCRATCH
                .iter()
                .any(|top| Path::new(&volume.target).starts_with(top))
        });
        volumes
    }

    pub async fn keep_image_volumes(&self, container: &InspectResponse) -> Result<()> {
        let volumes = self.image_volumes(container);
        if volumes.is_empty() {
            return Ok(());
        }

        let engine = self.context.engine.clone();
        let kept = self.context.ledger.change(move |entries| {
            let exists =
                |volume: &ImageVolume| engine.has_volume_record(&volume.name).unwrap_or(true);
            entries.image_volumes.retain(exists);
            for volume in volumes {
                entries.keep(volume);
            }
        });
        kept.await.map(drop)
    }

    /// Removes the unnamed volumes of a removed container, unless they have a slot's data.
    pub async fn remove_unnamed_volumes(&self, container: &InspectResponse) -> Result<()> {
        let volumes = self.unnamed_volumes(container);
        if volumes.is_empty() {
            return Ok(());
        }
        let kept = self.context.ledger.read().await?.image_volumes;
        for volume in volumes {
            let is_kept = kept.iter().any(|own| own.name == volume.name);
            if is_kept && !self.is_empty_volume(&volume.name).await {
                continue;
            }
            match self.context.engine.volume_remove(&volume.name, false).await {
                // A plugin that is stopped must not keep the task from ending.
                Err(error)
                    if !matches!(
                        error.kind,
                        ErrorKind::Conflict | ErrorKind::NotFound | ErrorKind::Unavailable
                    ) =>
                {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn is_empty_volume(&self, name: &str) -> bool {
        match data::locate(&self.context.engine, name).await {
            Ok(Storage::Volume(path)) => data::is_vacant(&path).await == Ok(true),
            _ => false,
        }
    }

    /// Notes that the container runs, so that the engine has found its disks.
    pub async fn note_run(&mut self) {
        self.has_run = true;
        for (_, name) in self.mounted() {
            let identity = within_deadline(async {
                match data::locate(&self.context.engine, &name).await? {
                    Storage::Folder(path) => Ok(Some(data::identity(&path).await?)),
                    _ => Ok(None),
                }
            });
            if let Ok(Some(identity)) = identity.await {
                self.identities.insert(name, identity);
            }
        }
    }

    pub async fn report(
        &self,
        container: &InspectResponse,
        has_ended: bool,
    ) -> Vec<pb::DataReport> {
        let report = |place: &str, kind: Kind| pb::DataReport {
            place: place.to_owned(),
            kind: kind.into(),
        };
        let mut reports = Vec::new();
        for (mount, name) in self.mounted() {
            if !mount.is_read_only
                && let Ok(kind) = within_deadline(self.describe(container, &name, has_ended)).await
            {
                reports.push(report(mount.place.name(), kind));
            }
        }
        let volumes = self.image_volumes(container);
        if !volumes.is_empty() {
            let mut is_empty = has_ended;
            for volume in volumes {
                is_empty = is_empty && self.is_empty_volume(&volume.name).await;
            }
            reports.push(report(
                IMAGE_VOLUMES,
                if is_empty { Kind::Empty } else { Kind::Local },
            ));
        }
        reports
    }

    async fn describe(
        &self,
        container: &InspectResponse,
        name: &str,
        has_ended: bool,
    ) -> Result<Kind> {
        let state = container.base.state.as_ref();
        let is_unused = has_ended && state.is_some_and(|state| state.status == "created");
        let is_empty = match data::locate(&self.context.engine, name).await? {
            Storage::Missing => return Ok(Kind::Unknown),
            Storage::Share => return Ok(Kind::Share),
            Storage::Volume(path) => has_ended && data::is_vacant(&path).await?,
            // After a reboot, it may be the mount point of a disk that is absent.
            Storage::Folder(path) => {
                has_ended
                    && data::is_vacant(&path).await?
                    && self.identities.get(name) == Some(&data::identity(&path).await?)
            }
            Storage::Device => false,
            Storage::Plugin => {
                let mut points = container.mounts.iter().flatten();
                let mounted = points.find(|point| point.name == name && !point.source.is_empty());
                let Some(point) = mounted else {
                    return Ok(Kind::Unknown);
                };
                if state.is_none_or(|state| !state.running) {
                    return Ok(Kind::Unknown);
                }
                if data::is_on_share(Path::new(&point.source)).await? {
                    return Ok(Kind::Share);
                }
                false
            }
        };
        Ok(if is_empty {
            Kind::Empty
        } else if is_unused {
            Kind::Unused
        } else if self.has_run {
            Kind::Local
        } else {
            Kind::Unknown
        })
    }
}
