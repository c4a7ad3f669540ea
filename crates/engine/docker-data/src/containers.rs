//! Containers: `containers/<id>/config.v2.json` and `hostconfig.json`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use engine_types::container::{Config, HostConfig, Mount};
use engine_types::network::EndpointSettings;
use engine_types::{Result, Time};
use serde::Deserialize;

use crate::files;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Container {
    #[serde(skip)]
    pub dir: PathBuf,
    #[serde(rename = "ID")]
    pub id: String,
    /// Without the leading slash.
    pub name: String,
    pub created: Time,
    pub image: String,
    pub config: Config,
    #[serde(skip)]
    pub host_config: HostConfig,
    pub state: State,
    pub restart_count: i64,
    pub has_been_manually_stopped: bool,
    pub mount_points: Option<BTreeMap<String, MountPoint>>,
    pub network_settings: Option<NetworkSettings>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct State {
    pub running: bool,
    #[serde(rename = "OOMKilled")]
    pub oom_killed: bool,
    pub pid: u64,
    pub exit_code: i64,
    pub started_at: Time,
    pub finished_at: Time,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MountPoint {
    pub r#type: String,
    pub name: String,
    pub driver: String,
    pub source: String,
    pub destination: String,
    #[serde(rename = "RW")]
    pub rw: bool,
    #[serde(rename = "Relabel")]
    pub mode: String,
    pub propagation: String,
    /// As the user asked for it.
    pub spec: Mount,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkSettings {
    pub networks: Option<BTreeMap<String, Endpoint>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Endpoint {
    #[serde(flatten)]
    pub settings: EndpointSettings,
    /// The user's choice. The one in `settings` may be random.
    pub desired_mac_address: String,
}

impl Container {
    /// A service's container: the swarm creates it again.
    pub fn is_task(&self) -> bool {
        let labels = self.config.labels.as_ref();
        labels.is_some_and(|labels| labels.contains_key("com.docker.swarm.task.id"))
    }

    pub fn is_running(&self) -> bool {
        self.state.running && is_running(self.state.pid, &self.id)
    }

    /// By the networks' names.
    pub fn endpoints(&self) -> impl Iterator<Item = (&String, &Endpoint)> {
        self.network_settings
            .iter()
            .flat_map(|s| &s.networks)
            .flatten()
    }

    /// The files of the driver `json-file`, the oldest first. Some may end in `.gz`.
    pub fn logs(&self) -> Result<Vec<PathBuf>> {
        let current = format!("{}-json.log", self.id);
        let age = |name: &str| match name.strip_prefix(&current)?.trim_end_matches(".gz") {
            "" => Some(0),
            suffix => suffix.strip_prefix('.')?.parse::<u32>().ok(),
        };
        let entries = files::entries(&self.dir)?.into_iter();
        // If compression was interrupted, the plain file is the complete one.
        let by_age: BTreeMap<_, _> = entries
            .rev()
            .filter_map(|(name, path)| Some((age(&name)?, path)))
            .collect();
        Ok(by_age.into_values().rev().collect())
    }
}

/// Whether the process is alive and belongs to the container: the name of its cgroup has the container's id.
pub fn is_running(pid: u64, id: &str) -> bool {
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"));
    pid > 0 && cgroups.is_ok_and(|cgroups| cgroups.contains(id))
}

/// The containers that have their folders in `dir`.
pub fn containers(dir: &Path) -> Result<Vec<Container>> {
    let mut found = Vec::new();
    for (id, dir) in files::entries(dir)? {
        // The file is missing while a container is being removed, and in other directories.
        let Some(container) = files::json::<Container>(&dir.join("config.v2.json"))? else {
            continue;
        };
        found.push(Container {
            id,
            name: container.name.trim_start_matches('/').to_owned(),
            host_config: files::json(&dir.join("hostconfig.json"))?.unwrap_or_default(),
            dir,
            ..container
        });
    }
    Ok(found)
}
