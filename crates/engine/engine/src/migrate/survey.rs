//! Says what a move would do, and what is in its way.

use std::collections::BTreeSet;

use docker_data::{Image, Tar};
use engine_types::Result;
use engine_types::id::short;
use serde::Serialize;

use super::folders::{bytes_to_copy, exists};
use super::journal::Journal;
use super::roots::Roots;
use super::volumes;
use crate::database::{Loaded, Records, STORE};
use crate::image::file::ImageFile;
use crate::log::config::check_log;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Object {
    /// `image`, `volume`, `container` or `network`
    pub kind: &'static str,
    pub name: String,
    /// For one that is not moved: why, or how to move it by hand.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub how: String,
}

#[derive(Debug, Default)]
pub struct Survey {
    pub moves: Vec<Object>,
    pub stays: Vec<Object>,
    pub conflicts: Vec<String>,
    /// Notes for the user on what the move changes.
    pub notes: Vec<String>,
    /// Space for what cannot be renamed or linked.
    pub bytes: u64,
}

impl Survey {
    fn add(&mut self, kind: &'static str, name: &str, obstacle: Option<String>) {
        let list = if obstacle.is_some() {
            &mut self.stays
        } else {
            &mut self.moves
        };
        list.push(Object {
            kind,
            name: name.into(),
            how: obstacle.unwrap_or_default(),
        });
    }
}

const BY_HAND: &str = "docker save and docker load move it";

pub(super) fn obstacle(image: &Image) -> Option<String> {
    match (&image.layers, ImageFile::parse_new(&image.config)) {
        (None, _) => Some(format!(
            "some of its files are missing; if Docker can use it, {BY_HAND}"
        )),
        (_, Err(error)) => Some(format!("this engine cannot use it: {error}")),
        _ => None,
    }
}

impl Roots {
    /// Our records, unless a daemon has them open.
    async fn own_records(&self) -> Result<Option<Loaded>> {
        let file = self.pontoon.join(STORE);
        if !file.exists() || docker_data::is_locked(&file) {
            return Ok(None);
        }
        let (records, loaded) = Records::open(&file)?;
        records.close().await?;
        Ok(Some(loaded))
    }

    pub async fn survey(&self) -> Result<Survey> {
        let (mut survey, docker) = (Survey::default(), self.read()?);
        let size = |path| std::fs::metadata(path).map_or(0, |file| file.len());
        for driver in docker_data::Overlay2(&self.docker).other_drivers()? {
            let how = format!("only overlay2 and containerd's store are read; {BY_HAND}");
            survey.add(
                "image",
                &format!("all of the storage driver {driver}"),
                Some(how),
            );
        }
        let mut seen = BTreeSet::new();
        for image in &docker.images {
            let name = image
                .names
                .first()
                .map_or(short(&image.id[7..]), String::as_str);
            survey.add("image", name, obstacle(image));
            for layer in image
                .layers
                .iter()
                .flatten()
                .filter(|l| seen.insert(&l.diff_id))
            {
                survey.bytes += match (&layer.files, &layer.tar) {
                    (Some(files), _) => bytes_to_copy(files, &self.pontoon),
                    // What layers usually grow to when they are unpacked.
                    (None, Tar::Blob(path) | Tar::Split(path)) => 3 * size(path.clone()),
                };
            }
        }
        let own_volumes = volumes::names(&self.pontoon.join("volumes"));
        for (name, volume) in &docker.volumes {
            survey.add("volume", name, None);
            if volume.driver.is_empty() {
                survey.bytes +=
                    bytes_to_copy(&self.docker.join("volumes").join(name), &self.pontoon);
            }
            if own_volumes.contains(name) {
                survey.conflicts.push(format!(
                    "both engines have a volume {name}: remove one of them"
                ));
            }
        }
        docker
            .networks
            .iter()
            .for_each(|network| survey.add("network", &network.name, None));
        let own = self.own_records().await?;
        if own.is_some() {
            for (new, own) in
                cnm::import::conflicts(&self.pontoon.join("network"), &docker.networks)?
            {
                survey.conflicts.push(format!(
                    "Docker's network {new} and this engine's network {own} have one name or subnet: remove one of them"
                ));
            }
        }
        for container in docker.containers.iter().filter(|c| !c.is_task()) {
            let name = &container.name;
            let Some(layer) = docker.movable_layer(container) else {
                if !exists(&self.container(&container.id)) {
                    let how = "its image or its writable layer cannot be moved: create it again; its volumes move";
                    survey.add("container", name, Some(how.into()));
                }
                continue;
            };
            survey.add("container", name, None);
            survey.bytes += bytes_to_copy(&layer, &self.pontoon)
                + container.logs()?.into_iter().map(size).sum::<u64>();
            let mut own = own.iter().flat_map(|own| &own.containers);
            if own.any(|(id, record)| record.name == *name && *id != container.id) {
                survey.conflicts.push(format!(
                    "both engines have a container {name}: remove or rename one of them"
                ));
            }
            let host = &container.host_config;
            if let Err(error) = check_log(&host.log_config) {
                survey.notes.push(format!(
                    "container {name} gets the log driver json-file: {}",
                    error.message
                ));
            } else if !matches!(host.log_config.r#type.as_str(), "json-file" | "none") {
                survey.notes.push(format!(
                    "docker logs {name} begins empty: only logs of the driver json-file move"
                ));
            }
            if host.auto_remove {
                survey.notes.push(format!(
                    "container {name} has --rm, so it is removed when it stops for the move"
                ));
            }
            let mut mounts = container.mount_points.iter().flatten();
            if mounts.any(|(_, mount)| mount.source.starts_with("/var/lib/docker/containers")) {
                survey.notes.push(format!(
                    "container {name} finds no logs in /var/lib/docker/containers: let it read them through the API's socket"
                ));
            }
        }
        Ok(survey)
    }

    pub async fn survey_undo(&self, journal: &Journal) -> Result<Survey> {
        let (mut survey, docker) = (Survey::default(), self.read()?);
        let dockers_volumes = self.dockers_volumes();
        for name in volumes::names(&self.pontoon.join("volumes")).difference(&journal.own_volumes) {
            survey.add("volume", name, None);
            survey.bytes +=
                bytes_to_copy(&self.pontoon.join("volumes").join(name), &dockers_volumes);
            if exists(&dockers_volumes.join(name)) {
                survey.conflicts.push(format!(
                    "both engines have a volume {name}: remove one of them"
                ));
            }
        }
        for container in &docker.containers {
            let upper = self.container(&container.id).join("upper");
            if let Some(layer) = docker
                .writable_layer(&container.id)
                .filter(|_| exists(&upper))
            {
                survey.add("container", &container.name, None);
                survey.bytes += bytes_to_copy(&upper, &layer);
            }
        }
        let Some(own) = self.own_records().await? else {
            return Ok(survey);
        };
        for (id, record) in own.containers.iter().filter(|(_, record)| !record.managed) {
            if docker
                .containers
                .iter()
                .all(|container| container.id != *id)
            {
                let how =
                    "it was created with this engine: create it again, as docker compose up does";
                survey.add("container", &record.name, Some(how.into()));
            }
        }
        let shared: BTreeSet<_> = docker
            .images
            .iter()
            .map(|i| registry::digest(i.config.as_bytes()))
            .collect();
        for (name, _) in own
            .references
            .iter()
            .filter(|(name, id)| !shared.contains(id) && !name.contains('@'))
        {
            survey.add(
                "image",
                name,
                Some(format!(
                    "only this engine has it: pull it again, or {BY_HAND}"
                )),
            );
        }
        Ok(survey)
    }
}
