//! Log drivers in other programs. A plugin reads each container's log from a FIFO.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use engine_types::{Error, Result};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::Client;
use crate::wire::Empty;

/// Calls the log driver of one plugin.
#[derive(Clone, Debug)]
pub struct LogDriver {
    pub(crate) client: Client,
    /// The host's folder below which the plugin's `/run/docker/logging` is.
    pub(crate) root: PathBuf,
}

/// A container as a log plugin sees it. The options and variables may hold secrets.
#[derive(Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct LogInfo {
    pub config: BTreeMap<String, String>,
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    pub container_name: String,
    pub container_entrypoint: String,
    pub container_args: Vec<String>,
    #[serde(rename = "ContainerImageID")]
    pub container_image_id: String,
    pub container_image_name: String,
    pub container_created: String,
    pub container_env: Vec<String>,
    pub container_labels: BTreeMap<String, String>,
    pub log_path: &'static str,
    pub daemon_name: &'static str,
}

/// A line without its newline, or a part of a long line.
#[derive(prost::Message)]
pub struct LogEntry {
    #[prost(string, tag = "1")]
    pub source: String,
    #[prost(int64, tag = "2")]
    pub time_nano: i64,
    #[prost(bytes = "vec", tag = "3")]
    pub line: Vec<u8>,
    #[prost(bool, tag = "4")]
    pub partial: bool,
    #[prost(message, optional, tag = "5")]
    pub part: Option<LogPart>,
}

#[derive(prost::Message)]
pub struct LogPart {
    #[prost(bool, tag = "1")]
    pub last: bool,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(uint32, tag = "3")]
    pub ordinal: u32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Capabilities {
    #[serde(deserialize_with = "engine_types::null_default")]
    cap: Capability,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Capability {
    read_logs: bool,
}

impl LogEntry {
    /// Appends the entry as the FIFO carries it: behind its length in four bytes.
    pub fn append_to(&self, stream: &mut Vec<u8>) -> Result<()> {
        let length = u32::try_from(self.encoded_len()).map_err(Error::system)?;
        stream.extend(length.to_be_bytes());
        self.encode(stream).map_err(Error::system)
    }
}

impl LogDriver {
    /// The plugin's folder of FIFOs.
    pub const FOLDER: &str = "/run/docker/logging";

    /// The host's folder in which the plugin's paths of FIFOs begin.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Asks the plugin to read a container's log from `fifo`. The plugin checks the log options here.
    pub async fn start(&self, fifo: &Path, info: &LogInfo) -> Result<()> {
        let request = json!({"File": fifo, "Info": info});
        let answer = self.client.call("LogDriver.StartLogging", &request).await;
        let Empty {} = answer?;
        Ok(())
    }

    pub async fn stop(&self, fifo: &Path) -> Result<()> {
        let request = json!({"File": fifo});
        let Empty {} = self.client.call("LogDriver.StopLogging", &request).await?;
        Ok(())
    }

    /// Whether the plugin supports `docker logs`.
    pub async fn reads_logs(&self) -> Result<bool> {
        match self.client.call("LogDriver.Capabilities", &()).await {
            Ok(Capabilities { cap }) => Ok(cap.read_logs),
            // The call is optional.
            Err(error) if error.is_refusal() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
