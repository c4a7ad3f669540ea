//! Requests to Docker's API, and its events.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, UNIX_EPOCH};

use encodings::percent;
use engine_types::container::Summary;
use engine_types::network::EndpointSettings;
use engine_types::{Error, Result};
use policy::Labels;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Docker {
    socket: PathBuf,
    /// Whether its events arrive.
    pub is_answering: AtomicBool,
}

/// The parts of `docker inspect` that are used. The others change between Docker's releases.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Inspected {
    pub name: String,
    pub image: String,
    pub config: Option<Labelled>,
    pub network_settings: NetworkSettings,
}

impl Inspected {
    pub fn labels(&self) -> Labels {
        self.config
            .as_ref()
            .and_then(|config| config.labels.clone())
            .unwrap_or_default()
    }
}

#[derive(Deserialize)]
pub struct Labelled {
    #[serde(rename = "Labels")]
    labels: Option<Labels>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkSettings {
    pub sandbox_key: PathBuf,
    /// The host's ports, by the container's.
    pub ports: Option<BTreeMap<String, Option<Vec<Value>>>>,
    pub networks: Option<BTreeMap<String, EndpointSettings>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Event {
    pub r#type: String,
    pub action: String,
    pub actor: Actor,
}

#[derive(Deserialize)]
pub struct Actor {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Attributes")]
    pub attributes: Labels,
}

/// Returns a container's own name. The others are those of legacy links.
pub fn name_of(container: &Summary) -> &str {
    let mut names = container
        .names
        .iter()
        .flatten()
        .map(|name| name.trim_start_matches('/'));
    names.find(|name| !name.contains('/')).unwrap_or_default()
}

/// Lists a container's endpoints with the names of their networks.
pub fn networks_of(container: &Summary) -> impl Iterator<Item = (&String, &EndpointSettings)> {
    container
        .network_settings
        .iter()
        .flat_map(|all| all.networks.iter().flatten())
}

/// Returns the parameter of a listing.
pub fn filter(key: &str, values: &[&str]) -> String {
    let filters = serde_json::json!({ key: values }).to_string();
    format!("filters={}", percent::encode(&filters))
}

impl Docker {
    pub fn new(socket: &Path) -> Self {
        Self {
            socket: socket.into(),
            is_answering: AtomicBool::new(false),
        }
    }

    async fn request(&self, method: &str, path: &str, body: String) -> Result<Vec<u8>> {
        let host = format!("unix://{}", self.socket.display());
        let answer = api_client::ask_with_json(&host, method, path, body, TIMEOUT).await;
        answer.map_err(|error| {
            if error.is::<api_client::NotFound>() {
                return Error::not_found(error);
            }
            Error::unavailable(format!("Docker: {error:#}"))
        })
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let body = self.request("GET", path, String::new()).await?;
        serde_json::from_slice(&body)
            .map_err(|error| Error::system(format!("cannot read Docker's {path}: {error}")))
    }

    pub async fn post(&self, path: &str, body: Value) -> Result<()> {
        self.request("POST", path, body.to_string()).await.map(drop)
    }

    pub async fn remove_network(&self, id: &str) -> Result<()> {
        self.request("DELETE", &format!("/networks/{id}"), String::new())
            .await
            .map(drop)
    }

    /// Waits while the container starts.
    pub async fn inspect(&self, container: &str) -> Result<Inspected> {
        if !container
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        {
            return Err(Error::not_found(format!("No such container: {container}")));
        }
        self.get(&format!("/containers/{container}/json")).await
    }

    /// Returns once dockerd has started. The rest of the response's head comes first, and then one event in each line.
    pub async fn events(&self, actions: &[&str]) -> io::Result<Lines<BufReader<UnixStream>>> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        // Docker answers a moment before it subscribes. In HTTP/1.0 the body has no chunks.
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let request = format!(
            "GET /events?since={now}&{} HTTP/1.0\r\n\r\n",
            filter("event", actions)
        );
        stream.write_all(request.as_bytes()).await?;
        let mut lines = BufReader::new(stream).lines();
        match lines.next_line().await? {
            Some(status) if status.contains(" 200 ") => Ok(lines),
            status => Err(io::Error::other(format!("its answer is {status:?}"))),
        }
    }
}
