//! etcd, by version 3 of its API.

mod dial;

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{
    Channel, Client, Compare, CompareOp, ConnectOptions, DeleteOptions, EventType, GetOptions,
    GetResponse, KeyValue, PutOptions, Txn, TxnOp, WatchOptions,
};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tonic::Code;

use self::dial::Servers;
use crate::keys::Keys;
use crate::lease::Renew;
use crate::{Entry, Error, Event, Expected, Lease, Location, Login, Options, Result, Store, Watch};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Shorter, so that the request which logs in is still there to see it fail.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(4);

/// Size limit for an answer: a complete list can be large.
const MAX_MESSAGE: usize = 64 << 20;

#[derive(Clone)]
pub(crate) struct Etcd {
    keys: Keys,
    login: Option<Login>,
    servers: Arc<Servers>,
    client: Arc<Mutex<Option<Arc<Client>>>>,
}

impl Etcd {
    pub fn new(location: &Location, options: &Options) -> Result<Self> {
        let mut tls = None;
        if let Some(files) = &options.tls {
            let mut config = files.client().map_err(Error::Refused)?;
            config.alpn_protocols = vec![b"h2".to_vec()];
            tls = Some(Arc::new(config));
        }
        Ok(Self {
            keys: Keys::new("/", &location.prefix),
            login: options.login.clone(),
            servers: Arc::new(Servers::new(location.servers.clone(), tls)),
            client: Arc::default(),
        })
    }

    async fn client(&self) -> Result<Arc<Client>, etcd_client::Error> {
        let mut slot = self.client.lock().await;
        if let Some(client) = &*slot {
            return Ok(client.clone());
        }
        // A login is a request, which a member without a leader does not answer.
        let client = timeout(LOGIN_TIMEOUT, self.log_in()).await;
        let client = client.unwrap_or_else(|_| {
            Err(tonic::Status::deadline_exceeded("no answer to the login").into())
        });
        let client = Arc::new(client.inspect_err(|_| self.servers.skip())?);
        *slot = Some(client.clone());
        Ok(client)
    }

    /// Goes on without a token while etcd's authentication is not enabled, as etcd's client does.
    async fn log_in(&self) -> Result<Client, etcd_client::Error> {
        let channel = self.servers.channel();
        let connect =
            |options| Client::from_channel(Channel::Tonic(channel.clone()), Some(options));
        let options = ConnectOptions::new().with_require_leader(true);
        if let Some(login) = &self.login {
            match connect(options.clone().with_user(&login.user, &login.password)).await {
                Err(error) if says(&error, "authentication is not enabled") => {}
                result => return result,
            }
        }
        connect(options).await
    }

    /// Sends a request. Repeats it only if it cannot have had an effect: after a new login, or at
    /// the next server.
    async fn call<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        let mut may_log_in = self.login.is_some();
        let mut other_servers = self.servers.count().saturating_sub(1);
        loop {
            let mut used = None;
            let attempt = async {
                let client = used.insert(self.client().await?);
                request(Client::clone(client)).await
            };
            let failed = match timeout(REQUEST_TIMEOUT, attempt).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => tonic::Status::deadline_exceeded("no answer in time").into(),
            };
            if may_log_in && needs_login(&failed) {
                may_log_in = false;
                self.abandon(used, false).await;
                continue;
            }
            let had_no_effect = used.is_none() || says(&failed, "no leader");
            let error = read_error(failed);
            if !matches!(error, Error::Unavailable(_)) {
                return Err(error);
            }
            self.abandon(used, true).await;
            if !had_no_effect || other_servers == 0 {
                return Err(error);
            }
            other_servers -= 1;
        }
    }

    /// Lets the next request open a new connection, unless another request has done so already.
    async fn abandon(&self, client: Option<Arc<Client>>, to_next_server: bool) {
        let mut slot = self.client.lock().await;
        if let (Some(present), Some(failed)) = (&*slot, &client)
            && Arc::ptr_eq(present, failed)
        {
            *slot = None;
            if to_next_server {
                self.servers.skip();
            }
        }
    }

    fn entry(&self, kv: &KeyValue) -> Option<Entry> {
        Some(Entry {
            key: self.keys.given(kv.key_str().ok()?)?,
            value: kv.value().to_vec(),
            version: kv.mod_revision().cast_unsigned(),
            lease: (kv.lease() != 0).then(|| kv.lease().to_string()),
        })
    }

    async fn range(&self, key: String, options: GetOptions) -> Result<GetResponse> {
        self.call(|client| {
            let mut kv = client.kv_client().max_decoding_message_size(MAX_MESSAGE);
            let (key, options) = (key.clone(), options.clone());
            async move { kv.get(key, Some(options)).await }
        })
        .await
    }

    /// Changes a key if it is as expected, and returns the store's new revision.
    async fn change(&self, key: String, expected: Expected, change: TxnOp) -> Result<u64> {
        let condition = match expected {
            Expected::Anything => vec![],
            Expected::Absent => vec![Compare::version(key, CompareOp::Equal, 0)],
            Expected::Version(version) => {
                vec![Compare::mod_revision(
                    key,
                    CompareOp::Equal,
                    version.cast_signed(),
                )]
            }
        };
        let txn = Txn::new().when(condition).and_then([change]);
        let request = |mut client: Client| {
            let txn = txn.clone();
            async move { client.txn(txn).await }
        };
        let answer = self.call(request).await?;
        match answer.succeeded() {
            true => Ok(answer.header().map_or(0, |h| h.revision().cast_unsigned())),
            false => Err(Error::Conflict),
        }
    }

    async fn follow(self, directory: String, events: mpsc::Sender<Event>) -> Result<()> {
        let range = self.keys.directory(&directory);
        let all = self
            .range(range.clone(), GetOptions::new().with_prefix())
            .await?;
        let seen = all.header().map_or(0, |header| header.revision());
        let entries = all.kvs().iter().filter_map(|kv| self.entry(kv));
        let _ = events.send(Event::Complete(entries.collect())).await;
        let options = WatchOptions::new()
            .with_prefix()
            .with_start_revision(seen + 1);
        let mut changes = self
            .call(|client| {
                let mut watch = client.watch_client().max_decoding_message_size(MAX_MESSAGE);
                let (range, options) = (range.clone(), options.clone());
                async move { watch.watch(range, Some(options)).await }
            })
            .await?;
        while let Some(answer) = changes.message().await.map_err(read_error)? {
            if answer.canceled() {
                return Err(Error::Unavailable(answer.cancel_reason().to_owned()));
            }
            for event in answer.events() {
                let Some(entry) = event.kv().and_then(|kv| self.entry(kv)) else {
                    continue;
                };
                let event = match event.event_type() {
                    EventType::Put => Event::Put(entry),
                    EventType::Delete => Event::Deleted(entry.key),
                };
                if events.send(event).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Store for Etcd {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        let found = self
            .range(self.keys.stored(key)?, GetOptions::new())
            .await?;
        Ok(found.kvs().first().and_then(|kv| self.entry(kv)))
    }

    async fn list(&self, directory: &str) -> Result<Vec<Entry>> {
        let range = self.keys.directory(directory);
        let found = self.range(range, GetOptions::new().with_prefix()).await?;
        Ok(found.kvs().iter().filter_map(|kv| self.entry(kv)).collect())
    }

    async fn put(
        &self,
        key: &str,
        value: &[u8],
        expected: Expected,
        lease: Option<&Lease>,
    ) -> Result<u64> {
        let key = self.keys.stored(key)?;
        let lease = lease.map_or(Ok(0), |lease| lease_id(lease.id()))?;
        let put = TxnOp::put(
            key.clone(),
            value,
            Some(PutOptions::new().with_lease(lease)),
        );
        self.change(key, expected, put).await
    }

    async fn delete(&self, key: &str, expected: Expected) -> Result<()> {
        let key = self.keys.stored(key)?;
        let delete = TxnOp::delete(key.clone(), None::<DeleteOptions>);
        self.change(key, expected, delete).await.map(drop)
    }

    async fn lease(&self, ttl: Duration) -> Result<Lease> {
        let seconds = ttl.as_secs().max(1).cast_signed();
        let granted = self
            .call(|mut client| async move { client.lease_grant(seconds, None).await })
            .await?;
        let ttl = Duration::from_secs(granted.ttl().max(1).cast_unsigned());
        Ok(Lease::start(granted.id().to_string(), ttl, self.clone()))
    }

    async fn remaining(&self, entry: &Entry) -> Result<Option<Duration>> {
        let Some(lease) = &entry.lease else {
            return Ok(None);
        };
        let id = lease_id(lease)?;
        let answer = self
            .call(|mut client| async move { client.lease_time_to_live(id, None).await })
            .await?;
        Ok(Some(Duration::from_secs(
            answer.ttl().max(0).cast_unsigned(),
        )))
    }

    fn watch(&self, directory: &str) -> Watch {
        let (store, directory) = (self.clone(), directory.to_owned());
        Watch::start(move |events| store.clone().follow(directory.clone(), events))
    }
}

#[async_trait]
impl Renew for Etcd {
    async fn renew(&self, lease: &str) -> Result<()> {
        let id = lease_id(lease)?;
        self.call(|mut client| async move { client.lease_keep_alive(id).await })
            .await
            .map(drop)
    }

    async fn revoke(&self, lease: &str) -> Result<()> {
        let id = lease_id(lease)?;
        self.call(|mut client| async move { client.lease_revoke(id).await })
            .await
            .map(drop)
    }
}

fn lease_id(text: &str) -> Result<i64> {
    text.parse()
        .map_err(|_| Error::Refused(format!("{text} is not a lease of etcd")))
}

fn says(error: &etcd_client::Error, text: &str) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().ends_with(text))
}

/// Whether etcd wants a new token. Its status codes do not tell.
fn needs_login(error: &etcd_client::Error) -> bool {
    const REASONS: [&str; 4] = [
        "invalid auth token",
        // Any change of a user or role outdates all JWTs. The words depend on etcd's version.
        "revision of auth store is old",
        "revision in header is old",
        // Authentication has been enabled since the last login.
        "user name is empty",
    ];
    REASONS.iter().any(|reason| says(error, reason))
}

fn read_error(error: etcd_client::Error) -> Error {
    let status = match error {
        etcd_client::Error::GRpcStatus(status) => status,
        // The crate's words for an answer without any time left.
        etcd_client::Error::LeaseKeepAliveError(text) if text == "lease not found" => {
            return Error::LeaseExpired;
        }
        other => return Error::Unavailable(other.to_string()),
    };
    let text = status.message().trim_start_matches("etcdserver: ");
    match status.code() {
        Code::NotFound if text.contains("lease not found") => Error::LeaseExpired,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            // The reason for a failed connection is the innermost error.
            let mut reason = text.to_owned();
            let mut source = status.source();
            while let Some(error) = source {
                reason = error.to_string();
                source = error.source();
            }
            Error::Unavailable(reason)
        }
        _ => Error::Refused(text.to_owned()),
    }
}
