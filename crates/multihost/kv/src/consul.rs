//! Consul, by its HTTP API. Writes are transactions, because only these combine a condition with a session.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use encodings::percent;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::http::{Answer, Http};
use crate::keys::Keys;
use crate::lease::Renew;
use crate::watch::changes;
use crate::{Entry, Error, Event, Expected, Lease, Location, Options, Result, Store, Token, Watch};

/// How long the server waits for a change before it answers a watch all the same, with a sixteenth more at random.
const LONG_POLL: Duration = Duration::from_secs(60);

/// Limits of Consul for the time of a session, in seconds.
const TTL: [u64; 2] = [10, 86400];

/// A transaction may have 512 KiB, and its values are in base64.
const LARGEST_IN_TRANSACTION: usize = 380 << 10;

/// The node in Consul's catalog that our sessions belong to. It has no agent, so it never leaves.
const NODE: &str = "pontoon-sessions";

#[derive(Clone)]
pub(crate) struct Consul {
    keys: Keys,
    http: Arc<Http>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pair {
    key: String,
    value: Option<String>,
    modify_index: u64,
    session: Option<String>,
}

impl Consul {
    pub fn new(location: &Location, options: &Options) -> Result<Self> {
        if options.login.is_some() {
            let reason = "Consul has no users: give it a token with kv.tokenfile";
            return Err(Error::Refused(reason.to_owned()));
        }
        let mut options = options.clone();
        if options.token.is_none() {
            options.token = Token::of_environment().map_err(Error::Refused)?;
        }
        Ok(Self {
            keys: Keys::new("", &location.prefix),
            http: Arc::new(Http::new(location, &options, "/v1/")?),
        })
    }

    /// Sends a request. Answers that say nothing about keys or sessions are errors.
    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Result<Answer> {
        self.wait(method, path, body, Duration::ZERO).await
    }

    async fn wait(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        poll: Duration,
    ) -> Result<Answer> {
        let body = body.map(|body| body.to_string().into_bytes());
        self.exchange(method, path, body, poll).await
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
        poll: Duration,
    ) -> Result<Answer> {
        let answer = self.http.send(method, path, body, poll).await?;
        let status = answer.status;
        if status.is_success() || matches!(status, StatusCode::NOT_FOUND | StatusCode::CONFLICT) {
            return Ok(answer);
        }
        let reason = String::from_utf8_lossy(&answer.body).trim().to_owned();
        Err(match status.is_server_error() {
            true => Error::Unavailable(reason),
            false => Error::Refused(reason),
        })
    }

    /// Reads keys. `query` begins with a question mark.
    async fn read(&self, key: &str, query: &str) -> Result<(Vec<Entry>, u64)> {
        let is_poll = query.contains("&wait=");
        let poll = if is_poll {
            LONG_POLL * 17 / 16
        } else {
            Duration::ZERO
        };
        let path = format!("kv/{}{query}", percent::encode_path(key));
        let answer = self.wait(Method::GET, &path, None, poll).await?;
        let index = answer.number("x-consul-index").unwrap_or_default();
        if answer.status == StatusCode::NOT_FOUND {
            return Ok((Vec::new(), index));
        }
        let pairs: Vec<Pair> = parse(&answer.body)?;
        let entry = |pair: Pair| {
            let value = BASE64_STANDARD
                .decode(pair.value.unwrap_or_default())
                .ok()?;
            Some(Entry {
                key: self.keys.given(&pair.key)?,
                value,
                version: pair.modify_index,
                lease: pair.session,
            })
        };
        Ok((pairs.into_iter().filter_map(entry).collect(), index))
    }

    async fn commit(&self, key: &str, expected: Expected, write: Option<Value>) -> Result<u64> {
        let check = match expected {
            Expected::Anything => None,
            Expected::Absent => Some(json!({"Verb": "check-not-exists", "Key": key})),
            Expected::Version(version) => {
                Some(json!({"Verb": "check-index", "Key": key, "Index": version}))
            }
        };
        // A key keeps its session when it is overwritten, unless it is deleted first.
        let delete = json!({"Verb": "delete", "Key": key});
        let operations = check.into_iter().chain([delete]).chain(write);
        let operations: Value = operations
            .map(|operation| json!({"KV": operation}))
            .collect();
        let answer = self.send(Method::PUT, "txn", Some(operations)).await?;
        let body: Value = parse(&answer.body)?;
        if answer.status != StatusCode::CONFLICT {
            // Conditions have results, too.
            let written = body["Results"]
                .as_array()
                .and_then(|results| results.last());
            let version = written.and_then(|result| result.pointer("/KV/ModifyIndex")?.as_u64());
            return Ok(version.unwrap_or_default());
        }
        let reason = body.pointer("/Errors/0/What").and_then(Value::as_str);
        let reason = reason.unwrap_or_default();
        let is_condition = body.pointer("/Errors/0/OpIndex") == Some(&json!(0));
        Err(match () {
            () if reason.contains("invalid session") => Error::LeaseExpired,
            () if is_condition && expected != Expected::Anything => Error::Conflict,
            () => Error::Refused(reason.to_owned()),
        })
    }

    /// Writes a value as it is, without a transaction.
    async fn put_large(&self, key: &str, value: &[u8], expected: Expected) -> Result<u64> {
        let condition = match expected {
            Expected::Anything => String::new(),
            Expected::Absent => "?cas=0".to_owned(),
            Expected::Version(version) => format!("?cas={version}"),
        };
        let path = format!("kv/{}{condition}", percent::encode_path(key));
        let answer = self
            .exchange(Method::PUT, &path, Some(value.to_vec()), Duration::ZERO)
            .await?;
        if !parse::<bool>(&answer.body)? {
            return Err(Error::Conflict);
        }
        // The answer has no version. If the key has changed again, any earlier one is right.
        let written = self
            .read(key, "")
            .await?
            .0
            .pop()
            .filter(|entry| entry.value == value);
        Ok(written.map_or(1, |entry| entry.version))
    }

    /// Creates a session that does not end with the agent that we talk to, if the token allows that.
    async fn create_session(&self, mut session: Value) -> Result<Answer> {
        let node =
            json!({"Node": NODE, "Address": "127.0.0.1", "NodeMeta": {"external-node": "true"}});
        match self.send(Method::PUT, "catalog/register", Some(node)).await {
            Ok(_) => session["Node"] = json!(NODE),
            Err(Error::Refused(reason)) => tracing::warn!(
                reason,
                "cannot register the node {NODE} in Consul: this host's records go when its Consul agent stops"
            ),
            Err(error) => return Err(error),
        }
        self.send(Method::PUT, "session/create", Some(session))
            .await
    }

    async fn follow(self, directory: String, events: mpsc::Sender<Event>) -> Result<()> {
        let directory = self.keys.directory(&directory);
        let (mut known, mut index) = self.read(&directory, "?recurse").await?;
        let _ = events.send(Event::Complete(known.clone())).await;
        let wait = LONG_POLL.as_secs();
        while !events.is_closed() {
            let query = format!("?recurse&index={}&wait={wait}s", index.max(1));
            let poll = self.read(&directory, &query);
            let (present, next) = tokio::select! {
                answer = poll => answer?,
                () = events.closed() => return Ok(()),
            };
            if next < index {
                return Err(Error::Unavailable(
                    "the store's history begins anew".to_owned(),
                ));
            }
            for event in changes(&known, &present) {
                let _ = events.send(event).await;
            }
            (known, index) = (present, next);
        }
        Ok(())
    }
}

#[async_trait]
impl Store for Consul {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        let (entries, _) = self.read(&self.keys.stored(key)?, "").await?;
        Ok(entries.into_iter().next())
    }

    async fn list(&self, directory: &str) -> Result<Vec<Entry>> {
        let (entries, _) = self
            .read(&self.keys.directory(directory), "?recurse")
            .await?;
        Ok(entries)
    }

    async fn put(
        &self,
        key: &str,
        value: &[u8],
        expected: Expected,
        lease: Option<&Lease>,
    ) -> Result<u64> {
        let key = self.keys.stored(key)?;
        if value.len() > LARGEST_IN_TRANSACTION && lease.is_none() {
            return self.put_large(&key, value, expected).await;
        }
        let value = BASE64_STANDARD.encode(value);
        let write = match lease {
            None => json!({"Verb": "set", "Key": key, "Value": value}),
            Some(lease) => {
                json!({"Verb": "lock", "Key": key, "Value": value, "Session": lease.id()})
            }
        };
        self.commit(&key, expected, Some(write)).await
    }

    async fn delete(&self, key: &str, expected: Expected) -> Result<()> {
        self.commit(&self.keys.stored(key)?, expected, None)
            .await
            .map(drop)
    }

    async fn lease(&self, ttl: Duration) -> Result<Lease> {
        let seconds = ttl.as_secs().clamp(TTL[0], TTL[1]);
        if seconds != ttl.as_secs() {
            let asked = ttl.as_secs();
            tracing::info!(
                asked,
                granted = seconds,
                "Consul's sessions last from 10 s to a day"
            );
        }
        let session = json!({
            "TTL": format!("{seconds}s"), "Behavior": "delete", "LockDelay": "0s", "Checks": [], "NodeChecks": []
        });
        let answer = self.create_session(session).await?;
        let created: Value = parse(&answer.body)?;
        let id = created["ID"].as_str().unwrap_or_default().to_owned();
        Ok(Lease::start(id, Duration::from_secs(seconds), self.clone()))
    }

    async fn remaining(&self, _: &Entry) -> Result<Option<Duration>> {
        Ok(None)
    }

    fn watch(&self, directory: &str) -> Watch {
        let (store, directory) = (self.clone(), directory.to_owned());
        Watch::start(move |events| store.clone().follow(directory.clone(), events))
    }
}

#[async_trait]
impl Renew for Consul {
    async fn renew(&self, lease: &str) -> Result<()> {
        let answer = self
            .send(Method::PUT, &format!("session/renew/{lease}"), None)
            .await?;
        match answer.status {
            StatusCode::NOT_FOUND => Err(Error::LeaseExpired),
            _ => Ok(()),
        }
    }

    async fn revoke(&self, lease: &str) -> Result<()> {
        let destroy = format!("session/destroy/{lease}");
        self.send(Method::PUT, &destroy, None).await.map(drop)
    }
}

fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(|e| Error::Refused(format!("unexpected answer: {e}")))
}
