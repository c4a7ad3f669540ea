//! Mounts of a task's secrets and configs.

use std::path::{Path, PathBuf};

use engine_types::container::MountPoint;
use engine_types::{Error, Result};

use crate::model::mount::{ContainerMount, SECRET};
use crate::model::record::Record;
use crate::volume::mount_points::bind_sources;
use crate::volume::mount_request::destination;

/// A file of the host with a secret or config, and its path in the task's container.
pub struct SecretFile {
    pub source: PathBuf,
    pub target: PathBuf,
}

impl SecretFile {
    pub(crate) fn mount(&self) -> Result<ContainerMount> {
        let target = destination(&self.target.to_string_lossy()).map_err(Error::invalid)?;
        Ok(ContainerMount {
            point: MountPoint {
                r#type: SECRET.to_owned(),
                source: self.source.to_string_lossy().into_owned(),
                destination: target,
                ..MountPoint::default()
            },
            ..ContainerMount::default()
        })
    }
}

/// Corrects a record of release 0.5.0 or earlier: a task's binds become secrets, and another container loses those that it has
/// inherited. Returns whether the record has changed.
pub(crate) fn separate_secrets(record: &mut Record, exec_root: &Path) -> bool {
    if !record.managed {
        // A task's files are in `<exec-root>/swarm/<task>`. The task may be gone.
        let tasks = exec_root.join("swarm");
        let is_secret = |mount: &ContainerMount| {
            Path::new(&mount.point.source).ancestors().nth(2) == Some(&tasks)
        };
        let own = Vec::from_iter(bind_sources(&record.host_config));
        let count = record.mounts.len();
        record
            .mounts
            .retain(|mount| !is_secret(mount) || own.contains(&mount.point.source.as_str()));
        return record.mounts.len() < count;
    }
    // A task had no other `Binds`.
    let binds = record.host_config.binds.take().unwrap_or_default();
    let is_secret = |mount: &ContainerMount| {
        binds
            .iter()
            .any(|bind| bind.split(':').next() == Some(&mount.point.source))
    };

    for mount in record.mounts.iter_mut().filter(|mount| is_secret(mount)) {
        SECRET.clone_into(&mut mount.point.r#type);
    }
    !binds.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::mount_points::{for_api, inherited};

    /// A record of release 0.5.0 with these `Binds`, and with a bind mount of each source.
    fn stored(is_task: bool, binds: &[&str], sources: &[&str]) -> (String, Record) {
        let mount = |source| serde_json::json!({"point": {"Type": "bind", "Source": source}});
        let record = serde_json::json!({
            "managed": is_task,
            "host_config": {"Binds": binds},
            "mounts": Vec::from_iter(sources.iter().map(mount)),
        });
        let record = Record::decode(record.to_string().as_bytes()).unwrap();
        (String::new(), record)
    }

    fn sources(mounts: &[ContainerMount]) -> Vec<&str> {
        mounts.iter().map(|m| m.point.source.as_str()).collect()
    }

    #[test]
    fn secrets_that_a_release_stored_as_binds_stay_only_with_their_task() {
        let both = ["/srv", "/run/swarm/t/0"];
        let mut records = [
            stored(true, &["/run/swarm/t/0:/run/secrets/key:ro"], &both),
            stored(false, &[], &both),
            stored(false, &["/run/swarm/t/0:/mine"], &both),
        ];
        for expected in [[true, true, false], [false; 3]] {
            let each = records.each_mut();
            let changed = each.map(|(_, record)| separate_secrets(record, "/run".as_ref()));
            assert_eq!(changed, expected);
        }
        let [(_, task), (_, backup), (_, by_hand)] = &records;
        assert_eq!(sources(&task.mounts), both);
        assert_eq!(task.host_config.binds, None);
        assert_eq!(for_api(task), [task.mounts[0].point.clone()]);
        assert_eq!(sources(&inherited(&task.mounts, "").unwrap()), ["/srv"]);
        assert_eq!(sources(&backup.mounts), ["/srv"]);
        assert_eq!(sources(&by_hand.mounts), both);
    }
}
