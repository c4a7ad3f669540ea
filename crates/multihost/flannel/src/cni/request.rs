//! The network's configuration as the runtime passes it, and the errors that the runtime gets back.

use std::io::Read;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Map, Value};

/// The default of the plugin `bridge`.
pub const BRIDGE: &str = "cni0";
pub const LATEST: &str = "1.1.0";

/// The numbers of errors in the CNI specification.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Code {
    Version = 1,
    UnknownContainer = 3,
    Environment = 4,
    Io = 5,
    Decoding = 6,
    Configuration = 7,
    TryLater = 11,
    Unavailable = 50,
}

pub type Result<T> = std::result::Result<T, (Code, String)>;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Network {
    #[serde(rename = "cniversion")]
    pub cni_version: String,
    pub name: String,
    #[serde(rename = "subnetfile")]
    subnet_file: Option<PathBuf>,
    #[serde(rename = "datadir")]
    data_dir: Option<PathBuf>,
    pub delegate: Option<Map<String, Value>>,
    pub ipam: Option<Map<String, Value>>,
    #[serde(rename = "runtimeconfig")]
    pub runtime_config: Option<Value>,
    #[serde(rename = "prevresult")]
    pub prev_result: Option<Value>,
    #[serde(flatten)]
    pub rest: Map<String, Value>,
}

impl Network {
    /// As in Go, the case of the keys does not matter.
    pub fn decode(input: impl Read) -> serde_json::Result<Self> {
        let fields: Map<String, Value> = serde_json::from_reader(input)?;
        crate::json::from_value(
            fields
                .into_iter()
                .map(|(key, value)| (key.to_lowercase(), value))
                .collect(),
        )
    }

    pub fn subnet_file(&self) -> &Path {
        self.subnet_file
            .as_deref()
            .unwrap_or(Path::new(crate::env::DEFAULT_FILE))
    }

    /// Returns the directory that has each container's configuration.
    pub fn data_dir(&self) -> &Path {
        self.data_dir
            .as_deref()
            .unwrap_or(Path::new("/var/lib/cni/flannel"))
    }
}

/// Such a name leads out of no directory.
pub fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

pub fn subnet_env(network: &Network) -> Result<String> {
    let file = network.subnet_file();
    disk::read_text(file).map_err(|error| {
        (Code::TryLater, format!("cannot read {}: {error}; the log of this node's flannel pod says what it waits for", file.display()))
    })
}
