//! `docker ps`.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine_types::container::{HealthSummary, HostConfigSummary, NetworkSettingsSummary, Summary};
use engine_types::{Error, Filters, Result, Time};

use crate::container::ports;
use crate::container::status::status_text;
use crate::engine::{Engine, Inner};
use crate::files::tree;
use crate::model::record::Record;
use crate::state::container::Container;
use crate::volume::mount_points;

const FILTERS: &[&str] = &[
    "ancestor",
    "annotation",
    "before",
    "expose",
    "exited",
    "health",
    "id",
    "is-task",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];

const STATES: &[&str] = &[
    "created",
    "running",
    "paused",
    "restarting",
    "removing",
    "exited",
    "dead",
];

const HEALTH_STATES: &[&str] = &["none", "starting", "healthy", "unhealthy"];

impl Engine {
    pub async fn list(
        &self,
        all: bool,
        limit: Option<usize>,
        size: bool,
        filters: &Filters,
    ) -> Result<Vec<Summary>> {
        filters.validate(FILTERS)?;
        check_values(filters, "status", "state", STATES)?;
        check_values(filters, "health", "health", HEALTH_STATES)?;
        if let Some(code) = filters
            .get("exited")
            .iter()
            .find(|code| code.parse::<i64>().is_err())
        {
            return Err(Error::invalid(format!(
                "invalid filter 'exited={code}': not a number"
            )));
        }
        let is_task = filters.boolean("is-task")?;
        let names = filters.patterns("name")?;
        let time_of = |key: &str| -> Result<Option<Time>> {
            match filters.single(key)? {
                None => Ok(None),
                Some(name) => Ok(Some(
                    self.inner
                        .containers
                        .find(name)?
                        .with(|r| r.created.clone()),
                )),
            }
        };
        let (before, since) = (time_of("before")?, time_of("since")?);
        let ancestors = self.ancestors(filters);
        let selected_ports = ports::Selection::of(filters)?;
        let all = all || limit.is_some() || !filters.get("status").is_empty();
        let mut found: Vec<(Arc<Container>, Record)> = self
            .inner
            .containers
            .all()
            .into_iter()
            .map(|container| {
                let record = container.record();
                (container, record)
            })
            .filter(|(container, record)| {
                (all || record.state.running || record.state.restarting)
                    && is_task.is_none_or(|wanted| wanted == record.managed)
                    && (names.accept(&record.name) || names.accept(&format!("/{}", record.name)))
                    && before.as_ref().is_none_or(|limit| record.created < *limit)
                    && since.as_ref().is_none_or(|limit| record.created > *limit)
                    && ancestors
                        .as_ref()
                        .is_none_or(|ids| ids.contains(&record.image_id))
                    && self.matches(container, record, filters, selected_ports.as_ref())
            })
            .collect();
        found.sort_by(|(_, a), (_, b)| b.created.cmp(&a.created));
        found.truncate(limit.unwrap_or(usize::MAX));
        let now = jiff::Timestamp::now();
        let mut linked = self.inner.linked_names();
        let mut rows = Vec::with_capacity(found.len());
        for (container, record) in found {
            let mut row = self.inner.summary(&container, &record, now);
            let names = row.names.get_or_insert_default();
            names.extend(linked.remove(&container.id).unwrap_or_default());
            names.sort();
            if size {
                row.size_rw = i64::try_from(self.inner.writable_size(&container.id).await)
                    .unwrap_or(i64::MAX);
                row.size_root_fs = row.size_rw + self.inner.image_size(&record);
            }
            rows.push(row);
        }
        Ok(rows)
    }

    /// Ids of the images in the `ancestor` filters, and of their descendants. A missing image matches no container.
    fn ancestors(&self, filters: &Filters) -> Option<BTreeSet<String>> {
        let names = filters.get("ancestor");
        if names.is_empty() {
            return None;
        }
        let images = &self.inner.images;
        let named = names.iter().flat_map(|name| images.find(name));
        let mut ids = BTreeSet::from_iter(named.map(|image| image.id.clone()));
        let mut files = Vec::new();
        for image in images.all() {
            files.extend(
                image
                    .parsed()
                    .map(|file| (file.history.len(), file.parent, image.id.clone())),
            );
        }
        // A child has a longer history than its parent, and comes after it.
        files.sort();
        for (_, parent, id) in files {
            if ids.contains(&parent) {
                ids.insert(id);
            }
        }
        Some(ids)
    }

    fn matches(
        &self,
        container: &Container,
        record: &Record,
        filters: &Filters,
        selected_ports: Option<&ports::Selection>,
    ) -> bool {
        let labels = record.config.labels.clone().unwrap_or_default();
        let state = &record.state;
        let annotations = record.host_config.annotations.clone().unwrap_or_default();
        filters.any("id", |want| {
            !want.is_empty() && container.id.starts_with(want)
        }) && filters.labels_match("label", &labels)
            && filters.labels_match("annotation", &annotations)
            && filters.any("status", |want| state.status() == want)
            && filters.any("exited", |want| {
                !state.running
                    && !state.finished_at.is_zero()
                    && want.parse() == Ok(state.exit_code)
            })
            && filters.any("health", |want| {
                state
                    .health
                    .as_ref()
                    .map_or("none", |health| health.status.as_str())
                    == want
            })
            && filters.any("volume", |want| {
                mount_points::for_api(record).iter().any(|point| {
                    let name = if point.name.is_empty() {
                        &point.source
                    } else {
                        &point.name
                    };
                    name == want || point.destination == want
                })
            })
            && filters.any("network", |want| {
                self.inner
                    .endpoints(container, record)
                    .iter()
                    .any(|(name, settings)| {
                        name == want
                            || !settings.network_id.is_empty()
                                && settings.network_id.starts_with(want)
                    })
            })
            && selected_ports.is_none_or(|selected| {
                let published = self.inner.networks.ports(&container.id);
                selected.matches(&ports::rows(&published, record))
            })
    }
}

fn check_values(filters: &Filters, key: &str, what: &str, known: &[&str]) -> Result<()> {
    match filters
        .get(key)
        .iter()
        .find(|value| !known.contains(&value.as_str()))
    {
        Some(value) => Err(Error::invalid(format!(
            "invalid filter '{key}={value}': invalid value for {what} ({value}): must be one of {}",
            known.join(", ")
        ))),
        None => Ok(()),
    }
}

impl Inner {
    fn summary(&self, container: &Container, record: &Record, now: jiff::Timestamp) -> Summary {
        let argv = record.argv();
        let command: Vec<String> = argv
            .iter()
            .map(|part| {
                if part.contains(' ') {
                    format!("'{part}'")
                } else {
                    part.clone()
                }
            })
            .collect();
        let health = record.state.health.as_ref();
        Summary {
            id: container.id.clone(),
            names: Some(vec![format!("/{}", record.name)]),
            image: self.image_name(record),
            image_id: record.image_id.clone(),
            command: command.join(" "),
            created: record.created.timestamp().as_second(),
            health: Some(HealthSummary {
                status: health.map_or("none", |health| &health.status).to_owned(),
                failing_streak: health.map_or(0, |health| health.failing_streak),
            }),
            ports: Some(ports::rows(&self.networks.ports(&container.id), record)),
            labels: Some(record.config.labels.clone().unwrap_or_default()),
            state: record.state.status().to_owned(),
            status: status_text(&record.state, now),
            host_config: HostConfigSummary {
                network_mode: record.host_config.network_mode.clone(),
                annotations: record.host_config.annotations.clone(),
            },
            network_settings: Some(NetworkSettingsSummary {
                networks: Some(self.endpoints(container, record)),
            }),
            mounts: Some(mount_points::for_api(record)),
            ..Summary::default()
        }
    }

    /// The image's name from the request to create, or its id if the name now points at another image.
    fn image_name(&self, record: &Record) -> String {
        match self.images.find(&record.config.image) {
            Ok(image) if image.id == record.image_id => record.config.image.clone(),
            // A task's image has no name here if it came from a manager.
            _ if record.managed => record.config.image.clone(),
            _ => record.image_id.clone(),
        }
    }

    pub fn image_size(&self, record: &Record) -> i64 {
        let size: u64 = record
            .layers
            .iter()
            .filter_map(|diff_id| self.images.layers.meta(diff_id).ok())
            .map(|meta| meta.content_size)
            .sum();
        i64::try_from(size).unwrap_or(i64::MAX)
    }

    /// Size of the container's writable layer.
    pub async fn writable_size(&self, id: &str) -> u64 {
        tree::measure(self.data_dir(id).join("upper")).await
    }
}

impl Engine {
    /// The ids of the containers that have this label, and not from their image.
    pub fn containers_with_label(&self, key: &str) -> Vec<String> {
        let mut all = self.inner.containers.all();
        all.retain(|container| container.with(|record| record.own_labels().contains_key(key)));
        all.iter().map(|container| container.id.clone()).collect()
    }
}
