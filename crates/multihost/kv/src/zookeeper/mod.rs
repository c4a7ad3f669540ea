//! ZooKeeper 3.6 or later. A key is a node; its directories are container nodes, which ZooKeeper removes once they are empty.

mod nodes;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use zookeeper_client::{AddWatchMode, Client, Error as ZkError, EventType, SessionId, Stat};

use self::nodes::{DIRECTORY, bounded, check, is_race, write};
use self::session::{Session, connect, is_connected};
use crate::keys::Keys;
use crate::{Entry, Error, Event, Expected, Lease, Location, Options, Result, Store, Watch};

/// Time of the session for everything but leases.
const SESSION: Duration = Duration::from_secs(10);
/// The default of `jute.maxbuffer`, less the rest of a request.
const USUAL_LIMIT: usize = 0xfffff - 100;

#[derive(Clone)]
pub(crate) struct ZooKeeper {
    keys: Keys,
    servers: String,
    client: Arc<tokio::sync::Mutex<Option<Client>>>,
    /// Each lease is a session of its own.
    leases: Arc<Mutex<BTreeMap<String, Weak<Client>>>>,
}

impl ZooKeeper {
    pub fn new(location: &Location, options: &Options) -> Result<Self> {
        if options.tls.is_some() || options.login.is_some() {
            let reason = "neither TLS nor a login is supported with ZooKeeper";
            return Err(Error::Refused(reason.to_owned()));
        }
        Ok(Self {
            keys: Keys::new("/", &location.prefix),
            servers: location.servers.join(","),
            client: Arc::default(),
            leases: Arc::default(),
        })
    }

    async fn client(&self) -> Result<Client> {
        let mut slot = self.client.lock().await;
        // A server that was restored from a backup refuses the sessions that have seen later changes, so none is waited for.
        if let Some(client) = slot.as_ref().filter(|client| is_connected(client)) {
            return Ok(client.clone());
        }
        let client = connect(
            &self.servers,
            Client::connector().with_session_timeout(SESSION),
        )
        .await?;
        Ok(slot.insert(client).clone())
    }

    fn session_of(&self, lease: &Lease) -> Option<Arc<Client>> {
        let leases = self.leases.lock();
        leases.get(lease.id())?.upgrade()
    }

    fn entry(&self, path: &str, value: Vec<u8>, stat: &Stat) -> Option<Entry> {
        let owner = stat.ephemeral_owner;
        Some(Entry {
            key: self.keys.given(path)?,
            value,
            version: stat.mzxid.cast_unsigned(),
            lease: (owner != 0).then(|| SessionId(owner).to_string()),
        })
    }

    /// Reads the keys at and below a node.
    fn read<'a>(&'a self, client: &'a Client, path: String) -> BoxFuture<'a, Result<Vec<Entry>>> {
        Box::pin(async move {
            let (value, stat) = match bounded(client, client.get_data(&path)).await {
                Err(ZkError::NoNode) => return Ok(Vec::new()),
                found => found?,
            };
            if value != DIRECTORY {
                return Ok(self.entry(&path, value, &stat).into_iter().collect());
            }
            self.read_below(client, &path).await
        })
    }

    async fn read_below(&self, client: &Client, path: &str) -> Result<Vec<Entry>> {
        let mut names = match bounded(client, client.list_children(path)).await {
            Err(ZkError::NoNode) => Vec::new(),
            names => names?,
        };
        names.sort();
        let parent = path.trim_end_matches('/');
        let children = names
            .iter()
            .map(|name| self.read(client, format!("{parent}/{name}")));
        let children = join_all(children).await.into_iter();
        Ok(children.collect::<Result<Vec<_>>>()?.concat())
    }

    /// The node of a directory: paths do not end with a slash, but for the root.
    fn node(&self, directory: &str) -> String {
        let path = self.keys.directory(directory);
        let trimmed = path.trim_end_matches('/');
        if trimmed.is_empty() { "/" } else { trimmed }.to_owned()
    }

    async fn follow(self, directory: String, events: mpsc::Sender<Event>) -> Result<()> {
        let client = self.client().await?;
        let node = self.node(&directory);
        let mut watcher = bounded(
            &client,
            client.watch(&node, AddWatchMode::PersistentRecursive),
        )
        .await?;
        let entries = self.read_below(&client, &node).await?;
        let mut known: BTreeSet<_> = entries.iter().map(|entry| entry.key.clone()).collect();
        let _ = events.send(Event::Complete(entries)).await;
        loop {
            let event = tokio::select! {
                event = watcher.changed() => event,
                () = events.closed() => return Ok(()),
            };
            if event.event_type == EventType::Session {
                return Err(ZkError::ConnectionLoss.into());
            }
            let Some(key) = self.keys.given(&event.path) else {
                continue;
            };
            // The event may be old: what counts is what is there now.
            let found = match bounded(&client, client.get_data(&event.path)).await {
                Err(ZkError::NoNode) => None,
                found => Some(found?),
            };
            let event = match found {
                Some((value, _)) if value == DIRECTORY => continue,
                Some((value, stat)) => {
                    known.insert(key);
                    self.entry(&event.path, value, &stat).map(Event::Put)
                }
                None => known.remove(&key).then_some(Event::Deleted(key)),
            };
            if let Some(event) = event {
                let _ = events.send(event).await;
            }
        }
    }
}

#[async_trait]
impl Store for ZooKeeper {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        let path = self.keys.stored(key)?;
        let client = self.client().await?;
        match bounded(&client, client.get_data(&path)).await {
            Err(ZkError::NoNode) => Ok(None),
            found => {
                let (value, stat) = found?;
                Ok(self.entry(&path, value, &stat))
            }
        }
    }

    async fn list(&self, directory: &str) -> Result<Vec<Entry>> {
        self.read_below(&self.client().await?, &self.node(directory))
            .await
    }

    async fn put(
        &self,
        key: &str,
        value: &[u8],
        expected: Expected,
        lease: Option<&Lease>,
    ) -> Result<u64> {
        let path = self.keys.stored(key)?;
        let client = self.client().await?;
        let lease = match lease {
            Some(lease) => Some(self.session_of(lease).ok_or(Error::LeaseExpired)?),
            None => None,
        };
        loop {
            let found = check(&client, &path, expected).await?;
            match write(&client, &path, value, found, lease.as_deref()).await {
                Err(error) if is_race(&error) && expected == Expected::Anything => {}
                Err(error) if is_race(&error) => return Err(Error::Conflict),
                Err(ZkError::SessionExpired) if lease.is_some() => return Err(Error::LeaseExpired),
                Err(ZkError::ConnectionLoss)
                    if is_connected(&client)
                        && lease.as_ref().is_some_and(|session| !is_connected(session)) =>
                {
                    return Err(Error::LeaseExpired);
                }
                Err(ZkError::ConnectionLoss) if value.len() + path.len() > USUAL_LIMIT => {
                    return Err(Error::Refused(format!(
                        "ZooKeeper closed the connection at a value of {} bytes, as it does if that is more than its jute.maxbuffer",
                        value.len()
                    )));
                }
                written => return Ok(written?),
            }
        }
    }

    async fn delete(&self, key: &str, expected: Expected) -> Result<()> {
        let path = self.keys.stored(key)?;
        let client = self.client().await?;
        if expected == Expected::Absent {
            return Err(Error::Refused(
                "cannot delete a key that is absent".to_owned(),
            ));
        }
        let found = check(&client, &path, expected).await?;
        let version = match expected {
            Expected::Version(_) => found.map(|stat| stat.version),
            _ => None,
        };
        match bounded(&client, client.delete(&path, version)).await {
            Err(ZkError::NoNode) if expected == Expected::Anything => Ok(()),
            Err(error) if is_race(&error) => Err(Error::Conflict),
            deleted => Ok(deleted?),
        }
    }

    async fn lease(&self, ttl: Duration) -> Result<Lease> {
        // Dropping the client leaves a detached session to its time.
        let connector = Client::connector()
            .with_session_timeout(ttl)
            .with_detached();
        let session = Arc::new(connect(&self.servers, connector).await?);
        let id = session.session_id().to_string();
        let mut leases = self.leases.lock();
        leases.retain(|_, session| session.strong_count() > 0);
        leases.insert(id.clone(), Arc::downgrade(&session));
        let granted = session.session_timeout();
        if granted < ttl {
            tracing::warn!(asked = ?ttl, ?granted, "ZooKeeper allows no longer session, so this host counts as gone sooner: raise its maxSessionTimeout");
        }
        let session = Session {
            client: session,
            servers: self.servers.clone(),
        };
        Ok(Lease::start(id, granted, session))
    }

    async fn remaining(&self, _: &Entry) -> Result<Option<Duration>> {
        Ok(None)
    }

    fn watch(&self, directory: &str) -> Watch {
        let (store, directory) = (self.clone(), directory.to_owned());
        Watch::start(move |events| store.clone().follow(directory.clone(), events))
    }
}
