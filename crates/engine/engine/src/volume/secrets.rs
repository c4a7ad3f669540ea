//! Mounts of a task's secrets and configs.

use std::collections::BTreeSet;
use std::path::PathBuf;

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

/// Returns the host's paths of the secrets and configs of all stored tasks.
pub(crate) fn stored_secrets(records: &[(String, Record)]) -> BTreeSet<String> {
    let mut secrets = BTreeSet::new();
    for (_, task) in records.iter().filter(|(_, record)| record.managed) {
        // Up to release 0.5.0, they were a task's `Binds`, which had nothing else.
        let binds = task.host_config.binds.iter().flatten();
        let sources = binds.filter_map(|bind| bind.split(':').next());
        secrets.extend(sources.map(str::to_owned));
        let mounts = task.mounts.iter().filter(|m| m.point.r#type == SECRET);
        secrets.extend(mounts.map(|m| m.point.source.clone()));
    }
    secrets
}

/// Corrects a record of release 0.5.0 or earlier: a task's binds become secrets, and another container loses those that it has
/// inherited. Returns whether the record has changed.
pub(crate) fn separate_secrets(record: &mut Record, secrets: &BTreeSet<String>) -> bool {
    let is_secret = |mount: &ContainerMount| secrets.contains(&mount.point.source);
    if !record.managed {
        let own = Vec::from_iter(bind_sources(&record.host_config));
        let count = record.mounts.len();
        record
            .mounts
            .retain(|mount| !is_secret(mount) || own.contains(&mount.point.source.as_str()));
        return record.mounts.len() < count;
    }
    let binds = record.host_config.binds.take().unwrap_or_default();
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
        let both = ["/srv", "/run/t/0"];
        let mut records = [
            stored(true, &["/run/t/0:/run/secrets/key:ro"], &both),
            stored(false, &[], &both),
            stored(false, &["/run/t/0:/mine"], &both),
        ];
        for expected in [[true, true, false], [false; 3]] {
            let secrets = stored_secrets(&records);
            let each = records.each_mut();
            let changed = each.map(|(_, record)| separate_secrets(record, &secrets));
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
