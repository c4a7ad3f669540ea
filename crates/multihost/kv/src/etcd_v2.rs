//! etcd, by version 2 of its API. Keys that are written with one version do not exist for the other.
//!
//! There are no leases: each key has a time of its own. The keys of a [`Lease`] are renewed one by one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use encodings::percent;
use parking_lot::{Mutex, MutexGuard};
use reqwest::Method;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::http::Http;
use crate::keys::Keys;
use crate::lease::Renew;
use crate::{Entry, Error, Event, Expected, Lease, Location, Options, Result, Store, Watch};

/// After this time without a change, everything is listed again.
const LONG_POLL: Duration = Duration::from_secs(5 * 60);

const KEY_NOT_FOUND: u32 = 100;
const COMPARE_FAILED: u32 = 101;
const NODE_EXISTS: u32 = 105;

#[derive(Clone)]
pub(crate) struct EtcdV2 {
    keys: Keys,
    http: Arc<Http>,
    /// The lease of each key that has one of ours.
    leases: Arc<Mutex<BTreeMap<String, String>>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Node {
    key: String,
    value: String,
    dir: bool,
    nodes: Vec<Node>,
    modified_index: u64,
    /// Seconds.
    ttl: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Answer {
    action: String,
    node: Node,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Refusal {
    error_code: u32,
    message: String,
}

impl EtcdV2 {
    pub fn new(location: &Location, options: &Options) -> Result<Self> {
        Ok(Self {
            keys: Keys::new("/", &location.prefix),
            http: Arc::new(Http::new(location, options, "/v2/keys/")?),
            leases: Arc::default(),
        })
    }

    /// Sends a request. Returns the index of the store's state, and the answer or `None` if there is no such key.
    async fn call(
        &self,
        method: Method,
        key: &str,
        parameters: &[(&str, &str)],
    ) -> Result<(u64, Option<Answer>)> {
        let mut path = percent::encode_path(key.trim_start_matches('/'));
        let mut form = None;
        for (name, value) in parameters {
            let parameter = format!("{name}={}", percent::encode(value));
            if *name == "value" {
                // A URL holds 64 KiB at most.
                form = Some(parameter.into_bytes());
            } else {
                path.push(if path.contains('?') { '&' } else { '?' });
                path += &parameter;
            }
        }
        let is_poll = parameters.contains(&("wait", "true"));
        let poll = if is_poll { LONG_POLL } else { Duration::ZERO };
        let answer = self.http.send(method, &path, form, poll).await?;
        let index = answer.number("x-etcd-index").unwrap_or_default();
        if answer.status.is_success() {
            let change = serde_json::from_slice(&answer.body);
            let change = change.map_err(|e| Error::Refused(format!("unexpected answer: {e}")))?;
            return Ok((index, Some(change)));
        }
        let refusal: Result<Refusal, _> = serde_json::from_slice(&answer.body);
        Err(match refusal {
            Ok(Refusal {
                error_code: KEY_NOT_FOUND,
                ..
            }) => return Ok((index, None)),
            Ok(Refusal {
                error_code: COMPARE_FAILED | NODE_EXISTS,
                ..
            }) => Error::Conflict,
            _ if answer.status.is_server_error() => Error::Unavailable(answer.status.to_string()),
            _ if answer.status == reqwest::StatusCode::UNAUTHORIZED => {
                Error::Refused("wrong user name or password, or no permission".to_owned())
            }
            Ok(refusal) => Error::Refused(refusal.message),
            Err(_) => {
                Error::Refused("etcd does not have version 2 of its API switched on".to_owned())
            }
        })
    }

    fn entry(&self, node: Node) -> Option<Entry> {
        let own = || self.leases().get(&node.key).cloned();
        Some(Entry {
            key: self.keys.given(&node.key)?,
            lease: node.ttl.map(|ttl| own().unwrap_or_else(|| ttl.to_string())),
            value: node.value.into_bytes(),
            version: node.modified_index,
        })
    }

    /// The entries below a directory, and the index of the store's state.
    async fn read(&self, directory: &str) -> Result<(Vec<Entry>, u64)> {
        let parameters = [
            ("recursive", "true"),
            ("sorted", "true"),
            ("quorum", "true"),
        ];
        let (index, answer) = self
            .call(Method::GET, &self.keys.directory(directory), &parameters)
            .await?;
        let (mut entries, mut nodes) =
            (Vec::new(), Vec::from_iter(answer.map(|answer| answer.node)));
        while let Some(node) = nodes.pop() {
            match node.dir {
                true => nodes.extend(node.nodes.into_iter().rev()),
                false => entries.extend(self.entry(node)),
            }
        }
        Ok((entries, index))
    }

    async fn follow(self, directory: String, events: mpsc::Sender<Event>) -> Result<()> {
        let (entries, mut index) = self.read(&directory).await?;
        let _ = events.send(Event::Complete(entries)).await;
        while !events.is_closed() {
            let next = (index + 1).to_string();
            let parameters = [
                ("wait", "true"),
                ("recursive", "true"),
                ("waitIndex", next.as_str()),
            ];
            let path = self.keys.directory(&directory);
            let change = tokio::select! {
                answer = self.call(Method::GET, &path, &parameters) => answer?.1,
                () = events.closed() => return Ok(()),
            };
            let Some(Answer { action, node }) = change else {
                continue;
            };
            index = node.modified_index;
            if node.dir {
                return Err(Error::Unavailable(
                    "a whole directory has changed".to_owned(),
                ));
            }
            if let Some(entry) = self.entry(node) {
                let event = match action.as_str() {
                    "delete" | "expire" | "compareAndDelete" => Event::Deleted(entry.key),
                    _ => Event::Put(entry),
                };
                let _ = events.send(event).await;
            }
        }
        Ok(())
    }

    fn leases(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.leases.lock()
    }

    fn keys_of(&self, lease: &str) -> Vec<String> {
        let leases = self.leases();
        let own = leases.iter().filter(|(_, of)| *of == lease);
        own.map(|(key, _)| key.clone()).collect()
    }
}

fn condition(expected: Expected) -> Option<(&'static str, String)> {
    match expected {
        Expected::Anything => None,
        Expected::Absent => Some(("prevExist", "false".to_owned())),
        Expected::Version(version) => Some(("prevIndex", version.to_string())),
    }
}

/// The time of a lease, which its name begins with.
fn seconds(lease: &str) -> &str {
    lease.split('.').next().unwrap_or_default()
}

#[async_trait]
impl Store for EtcdV2 {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        let (_, answer) = self
            .call(Method::GET, &self.keys.stored(key)?, &[("quorum", "true")])
            .await?;
        Ok(answer.and_then(|answer| self.entry(answer.node)))
    }

    async fn list(&self, directory: &str) -> Result<Vec<Entry>> {
        Ok(self.read(directory).await?.0)
    }

    async fn put(
        &self,
        key: &str,
        value: &[u8],
        expected: Expected,
        lease: Option<&Lease>,
    ) -> Result<u64> {
        let value = std::str::from_utf8(value);
        let value = value
            .map_err(|_| Error::Refused("version 2 of etcd's API stores only text".to_owned()))?;
        let stored = self.keys.stored(key)?;
        let condition = condition(expected);
        let mut parameters = vec![("value", value)];
        parameters.extend(
            condition
                .as_ref()
                .map(|(name, value)| (*name, value.as_str())),
        );
        parameters.extend(lease.map(|lease| ("ttl", seconds(lease.id()))));
        let (_, answer) = self.call(Method::PUT, &stored, &parameters).await?;
        // With `prevIndex`, there has to be a key.
        let version = answer.ok_or(Error::Conflict)?.node.modified_index;
        match lease {
            Some(lease) => self.leases().insert(stored, lease.id().to_owned()),
            None => self.leases().remove(&stored),
        };
        Ok(version)
    }

    async fn delete(&self, key: &str, expected: Expected) -> Result<()> {
        let condition = condition(expected);
        let parameters: Vec<_> = condition
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        match self
            .call(Method::DELETE, &self.keys.stored(key)?, &parameters)
            .await?
        {
            (_, None) if matches!(expected, Expected::Version(_)) => Err(Error::Conflict),
            _ => Ok(()),
        }
    }

    async fn lease(&self, ttl: Duration) -> Result<Lease> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let id = format!("{}.{}", ttl.as_secs().max(1), COUNT.fetch_add(1, Relaxed));
        Ok(Lease::start(id, ttl, self.clone()))
    }

    async fn remaining(&self, entry: &Entry) -> Result<Option<Duration>> {
        let key = self.keys.stored(&entry.key)?;
        let (_, answer) = self.call(Method::GET, &key, &[("quorum", "true")]).await?;
        let ttl = answer.and_then(|answer| answer.node.ttl);
        Ok(ttl.map(Duration::from_secs))
    }

    fn watch(&self, directory: &str) -> Watch {
        let (store, directory) = (self.clone(), directory.to_owned());
        Watch::start(move |events| store.clone().follow(directory.clone(), events))
    }
}

#[async_trait]
impl Renew for EtcdV2 {
    async fn renew(&self, lease: &str) -> Result<()> {
        let parameters = [
            ("ttl", seconds(lease)),
            ("refresh", "true"),
            ("prevExist", "true"),
        ];
        for key in self.keys_of(lease) {
            if self.call(Method::PUT, &key, &parameters).await?.1.is_none() {
                return Err(Error::LeaseExpired);
            }
        }
        Ok(())
    }

    async fn revoke(&self, lease: &str) -> Result<()> {
        for key in self.keys_of(lease) {
            self.call(Method::DELETE, &key, &[]).await?;
            self.leases().remove(&key);
        }
        Ok(())
    }
}
