//! Containers: `containers/<id>/config.v2.json` and `hostconfig.json`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use engine_types::container::{Config, Descriptor, HostConfig, Mount};
use engine_types::network::EndpointSettings;
use engine_types::{Result, Time};
use serde::Deserialize;
use serde_json::Value;

use super::files;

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
    /// The storage driver.
    pub driver: String,
    pub image_manifest: Option<Descriptor>,
    pub config: Config,
    #[serde(skip)]
    pub host_config: HostConfig,
    pub state: State,
    pub restart_count: i64,
    pub has_been_manually_stopped: bool,
    pub has_been_started_before: bool,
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
    pub const CONFIG: &str = "config.v2.json";
    pub const HOST_CONFIG: &str = "hostconfig.json";

    pub fn read(dir: &Path) -> Result<Self> {
        let missing = |file| files::failed(&dir.join(file), "no such file");
        let container: Self =
            files::json(&dir.join(Self::CONFIG))?.ok_or_else(|| missing(Self::CONFIG))?;
        Ok(Self {
            name: container.name.trim_start_matches('/').to_owned(),
            host_config: files::json(&dir.join(Self::HOST_CONFIG))?
                .ok_or_else(|| missing(Self::HOST_CONFIG))?,
            dir: dir.to_owned(),
            ..container
        })
    }

    /// Names the settings in the files that have values, and that our types have no fields for.
    pub fn unknown_settings(&self) -> Result<Vec<String>> {
        let read = |file| files::json::<Value>(&self.dir.join(file)).map(Option::unwrap_or_default);
        let mut unknown = lost(
            &read(Self::CONFIG)?["Config"],
            &serde_json::json!(self.config),
        );
        unknown.extend(lost(
            &read(Self::HOST_CONFIG)?,
            &serde_json::json!(self.host_config),
        ));
        Ok(unknown)
    }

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

    /// The file that Docker writes the log to, for the drivers `json-file` and `local`.
    pub fn current_log(&self) -> Option<PathBuf> {
        match self.host_config.log_config.r#type.as_str() {
            "json-file" => Some(self.dir.join(format!("{}-json.log", self.id))),
            "local" => Some(self.dir.join("local-logs/container.log")),
            _ => None,
        }
    }

    /// The files of the log, the oldest first. Some may end in `.gz`.
    pub fn logs(&self) -> Result<Vec<PathBuf>> {
        let Some(path) = self.current_log() else {
            return Ok(Vec::new());
        };
        let current = path.file_name().unwrap_or_default().display().to_string();
        let age = |name: &str| match name.strip_prefix(&current)?.trim_end_matches(".gz") {
            "" => Some(0),
            suffix => suffix.strip_prefix('.')?.parse::<u32>().ok(),
        };
        let entries = files::entries(path.parent().unwrap_or(&self.dir))?.into_iter();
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

/// The ids and directories of Docker's containers in `dir`. One that lacks its `hostconfig.json` counts too, so that it is reported
/// as damaged and not left behind.
pub fn container_folders(dir: &Path) -> Result<Vec<(String, PathBuf)>> {
    let mut folders = Vec::new();
    for (id, folder) in files::entries(dir)? {
        // The file is missing while a container is being removed.
        if files::exists(&folder.join(Container::CONFIG))? && !engine::has_tool_files(&folder) {
            folders.push((id, folder));
        }
    }
    Ok(folders)
}

/// The fields of `stored` that have values and that `known` lacks.
fn lost(stored: &Value, known: &Value) -> Vec<String> {
    let is_zero = |value: &Value| {
        matches!(
            &*value.to_string(),
            "null" | "false" | "0" | "\"\"" | "[]" | "{}"
        )
    };
    let fields = stored.as_object().into_iter().flatten();
    let lost = fields.filter(|(key, value)| known[key].is_null() && !is_zero(value));
    lost.map(|(key, _)| key.clone()).collect()
}
