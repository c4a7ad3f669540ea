//! Turns `-v`, `--mount`, `--tmpfs` and an image's volumes into the mounts of a container.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use engine_types::container::{HostConfig, Mount, MountPoint};
use engine_types::volume::CreateRequest;
use engine_types::{Error, ErrorKind, Result};

use crate::files::dockers_view::DOCKERS_ROOT;
use crate::image::store::Images;
use crate::model::mount::{ContainerMount, SECRET, Submounts};
use crate::model::record::Record;
use crate::volume::bind_disks::{check_source, create_source};
use crate::volume::dockers_paths::redirect;
use crate::volume::mount_request::{
    Options, bind_mount, bind_source, destination, image_mount, subpath, tmpfs, tmpfs_mount,
};
use crate::volume::names::check;
use crate::volume::store::{LOCAL, Volumes};
use crate::volume::used::{UsedStorage, check_used_folder};

/// The volumes that a new container needs, each with the destination of its mount.
pub(crate) type WantedVolumes = Vec<(String, CreateRequest)>;

impl Volumes {
    /// Corrects the stored paths of local volumes: the data root may have been moved.
    pub fn relocate(&self, mounts: &mut [ContainerMount]) {
        for ContainerMount { point, .. } in mounts {
            if point.r#type == "volume" && point.driver == LOCAL {
                point.source = self.data(&point.name).to_string_lossy().into_owned();
            }
        }
    }

    /// Resolves and checks all mounts of a container. `inherited` are those of `--volumes-from`. The record has only a task's
    /// secrets so far. The mounts of volumes are complete after [`Self::create_wanted`].
    pub fn resolve(
        &self,
        images: &Images,
        record: &Record,
        inherited: &[ContainerMount],
    ) -> Result<(Vec<ContainerMount>, WantedVolumes)> {
        let host = &record.host_config;
        let mut wanted = WantedVolumes::new();
        let mut mounts: Vec<ContainerMount> = inherited.to_vec();
        let mut replaceable = BTreeSet::from_iter(0..inherited.len());
        let mut add = |mut mounted: ContainerMount| -> Result<()> {
            self.set_propagation(&mut mounted)?;
            let target = &mounted.point.destination;
            let have = mounts.iter().position(|m| m.point.destination == *target);
            match have {
                Some(at) if replaceable.remove(&at) => mounts[at] = mounted,
                Some(_) => {
                    return Err(Error::invalid(format!("Duplicate mount point: {target}")));
                }
                None => mounts.push(mounted),
            }
            Ok(())
        };
        for bind in host.binds.iter().flatten() {
            add(self.bind(&mut wanted, bind, &host.volume_driver)?)?;
        }
        for mount in host.mounts.iter().flatten() {
            add(self.resolve_one(&mut wanted, images, mount)?)?;
        }
        for (target, options) in host.tmpfs.iter().flatten() {
            let options = options.split(',').filter(|o| !o.is_empty());
            let target = destination(target).map_err(Error::invalid)?;
            add(tmpfs(target, options.map(str::to_owned).collect()))?;
        }
        // As in Docker, a secret covers another mount at its path.
        mounts.extend(record.mounts.iter().cloned());
        for target in record.config.volumes.iter().flatten().map(|(path, _)| path) {
            let target = destination(target).map_err(Error::invalid)?;
            if !mounts.iter().any(|m| m.point.destination == target) {
                let request = CreateRequest {
                    driver: host.volume_driver.clone(),
                    ..CreateRequest::default()
                };
                mounts.push(volume(&mut wanted, request, &target, true, "")?);
            }
        }
        mark_bind_folders(&mut mounts, host, |_| true);
        Ok((mounts, wanted))
    }

    /// Creates the volumes and reserves them for the container `user`. After an error, the mounts name those that exist.
    pub async fn create_wanted(
        self: &Arc<Self>,
        user: &str,
        wanted: WantedVolumes,
        mounts: &mut [ContainerMount],
    ) -> Result<()> {
        let is_volume = |mounted: &&mut ContainerMount| mounted.point.r#type == "volume";
        let by_target = mounts
            .iter_mut()
            .filter(is_volume)
            .map(|mounted| (mounted.point.destination.clone(), mounted));
        let mut by_target = BTreeMap::from_iter(by_target);
        for (target, request) in wanted {
            let Some(mounted) = by_target.remove(&target) else {
                continue;
            };
            let is_anonymous = request.name.is_empty();
            let created = self.create(request, Some(user)).await;
            let (name, driver) = created.map_err(|mut error| {
                // Clients take a missing plugin for a missing image, and pull that.
                if error.kind == ErrorKind::NotFound {
                    error.kind = ErrorKind::InvalidParameter;
                }
                error
            })?;
            // A plugin says where its volume is when it mounts it.
            if driver == LOCAL {
                mounted.point.source = self.data(&name).to_string_lossy().into_owned();
            }
            mounted.point.name = name;
            mounted.point.driver = driver;
            mounted.anonymous = is_anonymous;
        }
        Ok(())
    }

    /// Sets the default propagation. Binds that contain the daemon's data folder, or are inside it, must follow unmounts on the
    /// host. Otherwise they would keep file systems of other containers busy.
    fn set_propagation(&self, mounted: &mut ContainerMount) -> Result<()> {
        let point = &mut mounted.point;
        if point.r#type != "bind" {
            return Ok(());
        }
        let (root, source) = (self.data_root(), Path::new(&point.source));
        let ours = source.starts_with(root) || root.starts_with(source);
        let follows = ours || source == Path::new(DOCKERS_ROOT);
        match point.propagation.as_str() {
            "" => point.propagation = if follows { "rslave" } else { "rprivate" }.to_owned(),
            given if ours && !matches!(given, "rslave" | "rshared") => {
                return Err(Error::invalid(format!(
                    "invalid mount config: must use either propagation mode \"rslave\" or \"rshared\" when mount source is \
                     within the daemon root, daemon root: {root:?}, bind mount source: {source:?}, propagation: {given:?}"
                )));
            }
            _ => {}
        }
        Ok(())
    }

    /// Parses `-v source:target[:options]`. `driver`: that of `--volume-driver`.
    fn bind(&self, wanted: &mut WantedVolumes, text: &str, driver: &str) -> Result<ContainerMount> {
        let invalid = || Error::invalid(format!("invalid volume specification: '{text}'"));
        let parts: Vec<&str> = text.split(':').collect();
        let (source, target, mode) = match parts.as_slice() {
            ["", ..] => return Err(invalid()),
            [target] => ("", *target, ""),
            [_, mode] if Options::parse(mode).is_some() => return Err(invalid()),
            [source, target] => (*source, *target, ""),
            [source, target, mode] => (*source, *target, *mode),
            _ => return Err(invalid()),
        };
        let Some(options) = Options::parse(mode) else {
            return Err(Error::invalid(format!("invalid mode: {mode}")));
        };
        let is_path = source.starts_with('/');
        let kind = if is_path { "bind" } else { "volume" };
        let why = |why: String| {
            let mount = format!("invalid mount config for type {kind:?}: {why}");
            Error::invalid(mount).context(invalid())
        };
        let target = destination(target).map_err(why)?;
        if !is_path {
            if !options.propagation.is_empty() {
                return Err(why("field BindOptions must not be specified".to_owned()));
            }
            let request = CreateRequest {
                name: source.to_owned(),
                driver: driver.to_owned(),
                ..CreateRequest::default()
            };
            let mut mounted = volume(wanted, request, &target, options.rw, mode)?;
            mounted.copy_up &= options.copy;
            return Ok(mounted);
        }
        if !options.copy {
            return Err(why("field VolumeOptions must not be specified".to_owned()));
        }
        let source = redirect(&bind_source(source), self.data_root());
        let host_path = Path::new(&source);
        if !host_path.exists() {
            create_source(host_path)?;
        }
        Ok(ContainerMount {
            point: MountPoint {
                r#type: "bind".to_owned(),
                source,
                destination: target,
                mode: mode.to_owned(),
                rw: options.rw,
                propagation: options.propagation.to_owned(),
                ..MountPoint::default()
            },
            ..ContainerMount::default()
        })
    }

    /// Resolves a `--mount type=…`.
    fn resolve_one(
        &self,
        wanted: &mut WantedVolumes,
        images: &Images,
        mount: &Mount,
    ) -> Result<ContainerMount> {
        let invalid = |text: String| {
            Error::invalid(format!(
                "invalid mount config for type {:?}: {text}",
                mount.r#type
            ))
        };
        let target = destination(&mount.target).map_err(invalid)?;
        match mount.r#type.as_str() {
            "bind" => {
                let mut mount = mount.clone();
                mount.source = redirect(&bind_source(&mount.source), self.data_root());
                bind_mount(&mount, target, &invalid)
            }
            "volume" => Self::volume_mount(wanted, mount, &target, &invalid),
            "image" => image_mount(images, mount, target, &invalid),
            "tmpfs" => tmpfs_mount(mount, target, &invalid),
            "cluster" => Err(Error::not_implemented(
                "mounts of type cluster are not supported by this engine",
            )),
            _ => Err(invalid("mount type unknown".to_owned())),
        }
    }

    fn volume_mount(
        wanted: &mut WantedVolumes,
        mount: &Mount,
        target: &str,
        invalid: &impl Fn(String) -> Error,
    ) -> Result<ContainerMount> {
        let options = mount.volume_options.clone().unwrap_or_default();
        if mount.source.is_empty() && !options.subpath.is_empty() {
            let text = "must not set Subpath when using anonymous volumes";
            return Err(invalid(text.to_owned()));
        }
        let subpath = subpath(&options.subpath).map_err(invalid)?;
        let driver = options.driver_config.unwrap_or_default();
        let driver: engine_types::swarm::Driver =
            serde::Deserialize::deserialize(engine_types::GoJson(&driver))
                .map_err(|error| Error::invalid(format!("invalid options of a volume: {error}")))?;
        let request = CreateRequest {
            name: mount.source.clone(),
            driver: driver.name,
            driver_opts: driver.options,
            labels: options.labels,
            ..CreateRequest::default()
        };
        let mut mounted = volume(wanted, request, target, !mount.read_only, "z")?;
        mounted.copy_up &= !options.no_copy;
        mounted.subpath = subpath;
        Ok(mounted)
    }
}

/// Returns the mount of a volume that is created later.
fn volume(
    wanted: &mut WantedVolumes,
    request: CreateRequest,
    target: &str,
    rw: bool,
    mode: &str,
) -> Result<ContainerMount> {
    if !request.name.is_empty() {
        check(&request.name)?;
    }
    wanted.push((target.to_owned(), request));
    Ok(ContainerMount {
        point: MountPoint {
            r#type: "volume".to_owned(),
            destination: target.to_owned(),
            mode: mode.to_owned(),
            rw,
            ..MountPoint::default()
        },
        copy_up: true,
        ..ContainerMount::default()
    })
}

/// Marks the binds of `-v`, and of `--mount` with `CreateMountpoint`, whose source is a folder. No folder may take the place of a
/// file or a socket. Returns whether a mark is new: records of 0.5.0 and before have none.
pub(crate) fn mark_bind_folders(
    mounts: &mut [ContainerMount],
    host: &HostConfig,
    may_look: impl Fn(&Path) -> bool,
) -> bool {
    let binds = host.binds.iter().flatten();
    let targets = binds.filter_map(|bind| bind.split(':').nth(1));
    let creates = |m: &&Mount| m.bind_options.as_ref().is_some_and(|o| o.create_mountpoint);
    let others = host.mounts.iter().flatten().filter(creates);
    let targets = targets.chain(others.map(|mount| mount.target.as_str()));
    let targets = Vec::from_iter(targets.flat_map(destination));
    let mut has_changed = false;
    for mounted in mounts
        .iter_mut()
        .filter(|m| m.point.r#type == "bind" && !m.is_recreated)
    {
        let source = Path::new(&mounted.point.source);
        if targets.contains(&mounted.point.destination) && may_look(source) && source.is_dir() {
            mounted.is_recreated = true;
            has_changed = true;
        }
    }
    has_changed
}

/// Checks the sources of binds before a start, and creates the missing temporary folders again, as a boot empties `/run` and `/tmp`.
pub(crate) fn create_bind_sources(
    mounts: &mut [ContainerMount],
    record: &Record,
    used: &UsedStorage,
) -> Result<()> {
    mark_bind_folders(mounts, &record.host_config, |_| true);
    for mount in mounts.iter().filter(|m| m.point.r#type == "bind") {
        let source = Path::new(&mount.point.source);
        if !mount.is_shared() {
            used.use_path(source, mount.keeps_submounts())?;
        }
        if mount.is_recreated && !source.exists() {
            if !record.state.started_at.is_zero() {
                check_used_folder(source)?;
            }
            create_source(source)?;
        } else {
            check_source(source)?;
        }
    }
    Ok(())
}

/// Checks the sources of a new container's binds before any is created. `was_used` tells whether its predecessor has run with one.
pub(crate) fn check_new_binds(
    host: &HostConfig,
    used: &UsedStorage,
    was_used: impl Fn(&str) -> bool,
) -> Result<()> {
    for source in bind_sources(host).map(bind_source) {
        let path = Path::new(&source);
        if !path.exists() {
            used.check_disk(path)?;
        }
        if !path.exists() && was_used(&source) {
            check_used_folder(path)?;
        }
    }
    Ok(())
}

/// Paths of the host that a request mounts.
pub(crate) fn bind_sources(host: &HostConfig) -> impl Iterator<Item = &str> {
    let binds = host.binds.iter().flatten();
    let mounts = host.mounts.iter().flatten();
    binds
        .filter_map(|bind| bind.split(':').next())
        .chain(
            mounts
                .filter(|mount| mount.r#type == "bind")
                .map(|mount| mount.source.as_str()),
        )
        .filter(|path| path.starts_with('/'))
}

/// The mounts that a container inherits from another one (`--volumes-from name[:mode]`). It does not remove their volumes.
pub(crate) fn inherited(mounts: &[ContainerMount], mode: &str) -> Result<Vec<ContainerMount>> {
    if !matches!(mode, "" | "ro" | "rw" | "z" | "Z") {
        return Err(Error::invalid(format!("invalid mode: {mode}")));
    }
    Ok(mounts
        .iter()
        .filter(|m| m.point.r#type != "tmpfs" && m.point.r#type != SECRET)
        .cloned()
        .map(|mut m| {
            m.anonymous = false;
            m.copy_up = false;
            m.point.rw &= mode != "ro";
            m
        })
        .collect())
}

/// Makes the mounts below read-only binds writable, unless the request says otherwise.
pub(crate) fn keep_submounts_writable(mounts: &mut [ContainerMount]) {
    for mounted in mounts
        .iter_mut()
        .filter(|m| m.submounts == Submounts::Inherit)
    {
        mounted.submounts = Submounts::Writable;
    }
}

/// `Mounts` in the API, which leaves out secrets, and tmpfs from `--tmpfs`.
pub(crate) fn for_api(record: &Record) -> Vec<MountPoint> {
    let by_flag = record.host_config.tmpfs.iter().flatten();
    let by_flag = Vec::from_iter(by_flag.flat_map(|(target, _)| destination(target)));
    let is_shown = |point: &&MountPoint| match point.r#type.as_str() {
        SECRET => false,
        "tmpfs" => !by_flag.contains(&point.destination),
        _ => true,
    };
    let points = record.mounts.iter().map(|mount| &mount.point);
    points.filter(is_shown).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_options() {
        let dir = tempfile::tempdir().unwrap();
        let plugins = std::sync::Arc::new(plugin_client::Plugins::new(Vec::new()));
        let volumes = Volumes::new(dir.path(), crate::events::Events::new(), plugins);
        let check = |text: &str, expected: Option<(&str, &str, bool)>| {
            let got = volumes.bind(&mut Vec::new(), text, "").ok();
            let got = got.as_ref().map(|m| {
                (
                    m.point.r#type.as_str(),
                    m.point.destination.as_str(),
                    m.point.rw,
                )
            });
            assert_eq!(got, expected, "{text}");
        };
        check("/tmp:/t", Some(("bind", "/t", true)));
        check("/tmp:/t/:ro", Some(("bind", "/t", false)));
        check("data:/t", Some(("volume", "/t", true)));
        check("/t", Some(("volume", "/t", true)));
        check("/tmp:/t:bogus", None);
        check("/tmp:/", None);
        check("/tmp:t", None);
        check("server/share:/t", Some(("volume", "/t", true)));
        check("a:b:c:d", None);
        check("/tmp:ro", None);
        check("/tmp:/t:ro,rw", None);
        check("data:/t:shared", None);
        let text = |text: &str| volumes.bind(&mut Vec::new(), text, "").unwrap_err().message;
        assert_eq!(
            text("/nope/nope:relative"),
            "invalid volume specification: '/nope/nope:relative': invalid mount config for type \"bind\": invalid mount \
             path: 'relative' mount path must be absolute"
        );
        assert!(!Path::new("/nope/nope").exists());
        assert_eq!(
            text("data:/"),
            "invalid volume specification: 'data:/': invalid mount config for type \"volume\": invalid specification: \
             destination can't be '/'"
        );
        assert_eq!(text("/tmp:/t:bogus"), "invalid mode: bogus");
        assert_eq!(text("a:b:c:d"), "invalid volume specification: 'a:b:c:d'");
        let propagation = |text: &str| {
            let mut mounted = volumes.bind(&mut Vec::new(), text, "").unwrap();
            let settled = volumes.set_propagation(&mut mounted);
            settled.map(|()| mounted.point.propagation)
        };
        assert_eq!(propagation("/:/t").unwrap(), "rslave");
        assert_eq!(propagation("/usr:/t").unwrap(), "rprivate");
        assert_eq!(propagation("/:/t:rshared").unwrap(), "rshared");
        assert!(propagation("/:/t:private").is_err());
    }
}
