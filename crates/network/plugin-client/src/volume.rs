//! Volume drivers in other programs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use engine_types::{Error, Result};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::client::Client;
use crate::wire::Empty;

/// Time limit of [`VolumeDriver::list`]. All plugins are asked at once, and nobody waits long for a list.
const LIST: Duration = Duration::from_secs(5);

/// Calls the volume driver of one plugin.
#[derive(Clone, Debug)]
pub struct VolumeDriver(pub(crate) Client);

/// A volume as its plugin describes it. Only the name is always there.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PluginVolume {
    #[serde(deserialize_with = "engine_types::null_default")]
    pub name: String,
    #[serde(deserialize_with = "engine_types::null_default")]
    pub mountpoint: String,
    #[serde(deserialize_with = "engine_types::null_default")]
    pub created_at: String,
    pub status: Option<Map<String, Value>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Answer {
    volume: Option<PluginVolume>,
    #[serde(deserialize_with = "engine_types::null_default")]
    volumes: Vec<PluginVolume>,
    #[serde(deserialize_with = "engine_types::null_default")]
    mountpoint: String,
    #[serde(deserialize_with = "engine_types::null_default")]
    capabilities: BTreeMap<String, Value>,
}

impl VolumeDriver {
    pub async fn create(&self, name: &str, options: &BTreeMap<String, String>) -> Result<()> {
        let request = json!({"Name": name, "Opts": options});
        let Empty {} = self.0.call("VolumeDriver.Create", &request).await?;
        Ok(())
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        let request = json!({"Name": name});
        let Empty {} = self.0.call("VolumeDriver.Remove", &request).await?;
        Ok(())
    }

    /// Mounts a volume for `user`, and returns where it is on this host.
    pub async fn mount(&self, name: &str, user: &str) -> Result<PathBuf> {
        let method = "VolumeDriver.Mount";
        let request = json!({"Name": name, "ID": user});
        let Answer { mountpoint, .. } = self.0.call(method, &request).await?;
        let path = PathBuf::from(&mountpoint);
        match path.is_absolute() {
            true => Ok(path),
            false => {
                let why = format!("mount point {mountpoint:?} is not an absolute path");
                Err(self.0.invalid_answer(method, &why).into())
            }
        }
    }

    pub async fn unmount(&self, name: &str, user: &str) -> Result<()> {
        let request = json!({"Name": name, "ID": user});
        let Empty {} = self.0.call("VolumeDriver.Unmount", &request).await?;
        Ok(())
    }

    /// `None` if the plugin does not know the volume. Plugins report that as an error, in words of their own.
    pub async fn get(&self, name: &str) -> Result<Option<PluginVolume>> {
        let request = json!({"Name": name});
        let answer = self.0.call("VolumeDriver.Get", &request).await;
        let found = match answer {
            Ok(Answer { volume, .. }) => volume,
            Err(error) if error.is_refusal() => None,
            Err(error) => return Err(error.into()),
        };
        let Some(mut volume) = found else {
            return Ok(None);
        };
        if volume.mountpoint.is_empty() {
            let answer = self.0.call("VolumeDriver.Path", &request).await;
            volume.mountpoint = answer.map(|a: Answer| a.mountpoint).unwrap_or_default();
        }
        Ok(Some(volume))
    }

    /// `local`, or `global` if all hosts with this driver see the same volumes.
    pub async fn scope(&self) -> String {
        let answer = self.0.call("VolumeDriver.Capabilities", &()).await;
        let scope = answer.map(|mut a: Answer| a.capabilities.remove("Scope"));
        match scope
            .ok()
            .flatten()
            .and_then(|s| s.as_str().map(str::to_lowercase))
        {
            Some(scope) if scope == "global" => scope,
            // Older plugins do not implement the call.
            _ => "local".to_owned(),
        }
    }

    pub async fn list(&self) -> Result<Vec<PluginVolume>> {
        let end = Instant::now() + LIST;
        let answer = self.0.call_until(end, "VolumeDriver.List", &()).await;
        answer.map(|a: Answer| a.volumes).map_err(Error::from)
    }
}
