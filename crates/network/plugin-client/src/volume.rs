//! Volume drivers in other programs.
//!
//! A call without arguments has the body `{}`, because plugins with older versions of Go's helpers refuse an empty one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::client::{CallError, Client, DEFAULT_TIMEOUT, WHILE_HANGING};
use crate::managed::Files;
use crate::requester::unless_gone;
use crate::share::LIST_METHOD;
use crate::wire::Empty;

/// Time limit of [`VolumeDriver::list`]. All plugins are asked at once, and nobody waits long for a list.
const LIST: Duration = Duration::from_secs(5);
/// Time limit of [`VolumeDriver::knows`].
const SEARCH: Duration = Duration::from_secs(10);
/// Time limit for a managed plugin to create or mount a volume, as with Docker.
const ATTACH: Duration = Duration::from_secs(120);

/// Calls the volume driver of one plugin.
#[derive(Clone, Debug)]
pub struct VolumeDriver {
    pub(crate) client: Client,
    /// `None` for a plugin that runs on the host, whose paths are the host's.
    pub files: Option<Files>,
}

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
    /// Returns the client for calls that may create or attach a disk. Older CLIs send the default time limit, so it counts as none.
    fn patient(&self) -> Client {
        let mut client = self.client.clone();
        if self.files.is_some() && client.timeout == DEFAULT_TIMEOUT {
            client.timeout = ATTACH;
        }
        client
    }

    pub async fn create(&self, name: &str, options: &BTreeMap<String, String>) -> Result<()> {
        let request = json!({"Name": name, "Opts": options});
        let Empty {} = self.patient().call("VolumeDriver.Create", &request).await?;
        Ok(())
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        let request = json!({"Name": name});
        let Empty {} = self.client.call("VolumeDriver.Remove", &request).await?;
        Ok(())
    }

    /// Mounts a volume, and returns where it is among the plugin's [`Self::files`]. No two mounts may have the same `id`,
    /// because many plugins name the mount point after it.
    pub async fn mount(&self, name: &str, id: &str) -> Result<PathBuf> {
        let method = "VolumeDriver.Mount";
        let request = json!({"Name": name, "ID": id});
        let Answer { mountpoint, .. } = self.patient().call(method, &request).await?;
        let path = PathBuf::from(&mountpoint);
        if !path.is_absolute() {
            // The plugin counts this mount.
            self.unmount(name, id).await?;
            let why = format!("mount point {mountpoint:?} is not an absolute path");
            return Err(self.client.invalid_answer(method, &why).into());
        }
        Ok(path)
    }

    /// Fails only if the plugin has not got the call. Plugins count their mounts, so no other call may be repeated.
    pub async fn unmount(&self, name: &str, id: &str) -> Result<()> {
        let request = json!({"Name": name, "ID": id});
        match self.client.call("VolumeDriver.Unmount", &request).await {
            Err(error @ (CallError::Unreachable { .. } | CallError::Busy { .. })) => {
                Err(error.into())
            }
            Err(error) => {
                tracing::warn!(plugin = self.client.plugin, name, %error, "failed to unmount volume");
                Ok(())
            }
            Ok(Empty {}) => Ok(()),
        }
    }

    /// Asks for a volume that may belong to any driver. Its user may not be this plugin's, and so does not wait long.
    pub async fn knows(&self, name: &str) -> Result<bool> {
        let request = json!({"Name": name});
        match self.ask_briefly("VolumeDriver.Get", &request, SEARCH).await {
            Ok(answer) => Ok(answer.volume.is_some()),
            Err(error) if error.is_refusal() => {
                let all = self.list().await?;
                Ok(all.iter().any(|volume| volume.name == name))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn ask_briefly(
        &self,
        method: &'static str,
        request: &impl Serialize,
        limit: Duration,
    ) -> Result<Answer, CallError> {
        let limit = if self.client.hangs() {
            WHILE_HANGING
        } else {
            limit
        };
        unless_gone(
            self.client
                .call_until(Instant::now() + limit, method, request),
        )
        .await?
    }

    async fn ask(
        &self,
        method: &'static str,
        request: &impl Serialize,
    ) -> Result<Answer, CallError> {
        unless_gone(self.client.call(method, request)).await?
    }

    /// Returns `None` if the plugin does not have the volume. Plugins report that like any failure, in words of their own, so
    /// only a list without the name proves it.
    pub async fn get(&self, name: &str) -> Result<Option<PluginVolume>> {
        let request = json!({"Name": name});
        let answer = match self.ask("VolumeDriver.Get", &request).await {
            Ok(answer) => answer,
            Err(error) if error.is_refusal() => {
                let plugin = &self.client.plugin;
                let failed = format!("get {name}: plugin {plugin:?} may have this volume: {error}");
                // Without a list, an outage of the plugin's storage cannot be told from a missing volume.
                let listed: Result<Answer, _> = self.ask(LIST_METHOD, &Empty {}).await;
                let listed =
                    listed.map_err(|why| Error::system(format!("{failed}; its list: {why}")))?;
                if listed.volumes.iter().any(|volume| volume.name == name) {
                    return Err(Error::system(failed));
                }
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        let Some(mut volume) = answer.volume else {
            return Ok(None);
        };
        if volume.mountpoint.is_empty() {
            let answer = self.ask("VolumeDriver.Path", &request).await;
            volume.mountpoint = answer.map_or_default(|answer| answer.mountpoint);
        }
        Ok(Some(volume))
    }

    /// `local`, or `global` if all hosts with this driver see the same volumes.
    pub async fn scope(&self) -> Result<&'static str> {
        let answer = match self
            .ask_briefly("VolumeDriver.Capabilities", &Empty {}, LIST)
            .await
        {
            Ok(answer) => answer,
            // Older plugins do not implement the call.
            Err(error) if error.is_refusal() => return Ok("local"),
            Err(CallError::InvalidAnswer { .. }) => return Ok("local"),
            Err(error) => return Err(error.into()),
        };
        let scope = answer.capabilities.get("Scope").and_then(Value::as_str);
        if scope.is_some_and(|scope| scope.eq_ignore_ascii_case("global")) {
            return Ok("global");
        }
        Ok("local")
    }

    pub async fn list(&self) -> Result<Vec<PluginVolume>> {
        match self.ask_briefly(LIST_METHOD, &Empty {}, LIST).await {
            Ok(Answer { volumes, .. }) => Ok(volumes),
            Err(error) if error.is_unknown_method() => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        }
    }
}
