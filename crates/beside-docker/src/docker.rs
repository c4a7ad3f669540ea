//! Requests to Docker's API, and its events.

use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use encodings::percent;
use engine_types::container::Summary;
use engine_types::network::EndpointSettings;
use engine_types::{Error, Result};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, Lines};

use crate::container::Container;

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Docker {
    host: String,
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

pub fn is_on(container: &Summary, network: &engine_types::network::Inspect) -> bool {
    networks_of(container)
        .any(|(name, endpoint)| *name == network.name || endpoint.network_id == network.id)
}

/// Returns the parameter of a listing.
pub fn filter(key: &str, values: &[&str]) -> String {
    let filters = serde_json::json!({ key: values }).to_string();
    format!("filters={}", percent::encode(&filters))
}

/// Turns the error about a missing object into `None`.
pub fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind == engine_types::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn parse_stored(text: &[u8]) -> serde_json::Result<Container> {
    let mut stored: Value = serde_json::from_slice(text)?;
    let networks = stored
        .pointer_mut("/NetworkSettings/Networks")
        .and_then(Value::as_object_mut);
    for endpoint in networks
        .into_iter()
        .flat_map(|all| all.values_mut())
        .filter_map(Value::as_object_mut)
    {
        // Only this one is the user's choice.
        let desired = endpoint.remove("DesiredMacAddress").unwrap_or_default();
        endpoint.insert(
            "MacAddress".into(),
            desired.as_str().unwrap_or_default().into(),
        );
    }
    serde_json::from_value(stored)
}

/// Reads the containers of a dockerd that does not answer yet. Its open files show where they are.
pub fn stored_containers(process: &str) -> io::Result<Vec<Container>> {
    let descriptors = std::fs::read_dir(format!("/proc/{process}/fd"))?.flatten();
    let mut files = descriptors.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    let volumes = files.find(|file| file.ends_with("volumes/metadata.db"));
    let root = volumes.as_ref().and_then(|file| file.parent()?.parent());
    let root = root.ok_or_else(|| io::Error::other("cannot find Docker's data root"))?;
    let mut containers = Vec::new();
    for entry in std::fs::read_dir(root.join("containers"))? {
        // Docker does not start a container whose file is missing or damaged.
        match std::fs::read(entry?.path().join("config.v2.json")).map(|text| parse_stored(&text)) {
            Ok(Ok(container)) => containers.push(container),
            Ok(Err(error)) if error.is_data() => return Err(error.into()),
            Ok(Err(_)) => {}
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(containers)
}

impl Docker {
    pub fn new(socket: &Path) -> Self {
        Self {
            host: format!("unix://{}", socket.display()),
        }
    }

    async fn request(&self, method: &str, path: &str, body: String) -> Result<Vec<u8>> {
        let answer = api_client::ask_with_json(&self.host, method, path, body, TIMEOUT).await;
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

    pub async fn post(&self, path: &str, body: Option<Value>) -> Result<()> {
        let body = body.map_or_default(|body| body.to_string());
        self.request("POST", path, body).await.map(drop)
    }

    pub async fn remove_network(&self, id: &str) -> Result<()> {
        let path = format!("/networks/{id}");
        optional(self.request("DELETE", &path, String::new()).await).map(drop)
    }

    /// Waits while the container starts.
    pub async fn inspect(&self, container: &str) -> Result<Option<Container>> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        if !container.bytes().all(is_plain) {
            return Ok(None);
        }
        optional(self.get(&format!("/containers/{container}/json")).await)
    }

    /// Returns once dockerd has started. Each line is an event.
    pub async fn events(&self, actions: &[&str]) -> Result<Lines<impl AsyncBufRead + use<>>> {
        // Docker answers a moment before it subscribes.
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let path = format!("/events?since={now}&{}", filter("event", actions));
        let events = api_client::follow(&self.host, &path).await;
        Ok(events.map_err(Error::unavailable)?.lines())
    }
}
