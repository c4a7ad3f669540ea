//! `docker events` over all nodes.
//!
//! Each node keeps its recent events. So a stream that has broken goes on behind its last event, and
//! a node that joins later is asked for all since the client came.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Router;
use axum::extract::{Request, State};
use engine_types::Result;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, future, stream};
use serde_json::Value;
use swarm_node::remote::{LISTING_TIMEOUT, filters_parameter, lines, read_json, silence};
use swarm_node::{Cluster, NodeEngine};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

use super::find;
use super::listing::Warnings;
use super::messages::set;
use crate::backend::Api;
use crate::body;
use crate::events::EventQuery;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::Reply;
use crate::routing::get;

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The bytes of one node's past events that are held for sorting. The rest follows unsorted.
const MAX_PAST: usize = 2 << 20;
const SECOND: i64 = 1_000_000_000;

pub fn routes() -> Router<Api> {
    Router::new().route("/events", get(events))
}

async fn events(State(api): State<Api>, nodes: Nodes, params: Params) -> Reply {
    let engines = api.backend.cluster.engines()?;
    let mut query = EventQuery::new(
        params.filters()?,
        params.timestamp("since")?,
        params.timestamp("until")?,
    )?;
    for reference in query.filters.0.get_mut("container").into_iter().flatten() {
        if placement::split_name(&engines, reference).0.is_some() {
            *reference = find::container(&api, &nodes, reference).await?.1;
        }
    }
    let subscription = Subscription {
        nodes,
        query,
        start: now(),
    };
    let mut sources = Vec::from_iter(engines.into_iter().map(|node| subscription.source(node)));
    let mut past = Vec::new();
    let mut warnings = Warnings::default();
    // A client relies on getting all that happens after the headers.
    for begun in future::join_all(sources.iter_mut().map(Source::begin)).await {
        match begun {
            Ok(events) => past.extend(events),
            Err(error) => warnings.0.push(error.message),
        }
    }
    past.sort_by_key(|event| event["timeNano"].as_i64());
    let (sender, receiver) = mpsc::channel(16);
    let cluster = api.backend.cluster.clone();
    boxed::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            () = subscription.follow_all(cluster, sources, &sender) => {}
        }
    });
    let events = stream::iter(past).chain(ReceiverStream::new(receiver));
    Ok(warnings.attach(body::json_lines(
        events.take_until(api.stop.cancelled_owned()),
    )))
}

/// Returns the nanoseconds since 1970, in which all times here are.
fn now() -> i64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(now.as_nanos()).unwrap_or(i64::MAX)
}

#[derive(Clone)]
struct Subscription {
    nodes: Nodes,
    query: EventQuery,
    start: i64,
}

impl Subscription {
    fn wants_past(&self) -> bool {
        self.query.since.is_some() || self.query.until.is_some()
    }

    fn is_over(&self) -> bool {
        self.query.until.is_some_and(|until| until <= now())
    }

    fn source(&self, node: NodeEngine) -> Source {
        // A node takes 0 for no time at all.
        let first = if self.wants_past() { 1 } else { self.start };
        Source {
            subscription: self.clone(),
            node,
            next: self.query.since.unwrap_or(first),
            stream: None,
        }
    }

    /// Follows the swarm's current nodes until the end time, or until this node is no manager.
    async fn follow_all(
        &self,
        cluster: Cluster,
        mut new: Vec<Source>,
        sender: &mpsc::Sender<Value>,
    ) {
        let mut tasks = JoinSet::new();
        let mut followed = BTreeMap::new();
        loop {
            for source in new.drain(..) {
                followed.insert(
                    source.node.id.clone(),
                    tasks.spawn(boxed::future(source.follow(sender.clone()))),
                );
            }
            if self.is_over() {
                break;
            }
            if let Ok(None) = timeout(RETRY_AFTER, tasks.join_next()).await {
                return;
            }
            let Ok(mut engines) = cluster.engines() else {
                return;
            };
            followed.retain(|id, task| {
                let is_member = engines.iter().any(|node| node.id == *id);
                if !is_member {
                    task.abort();
                }
                is_member
            });
            engines.retain(|node| node.is_offered && !followed.contains_key(&node.id));
            new.extend(engines.into_iter().map(|node| self.source(node)));
        }
        let _ = timeout(LISTING_TIMEOUT, async {
            while tasks.join_next().await.is_some() {}
        })
        .await;
    }
}

/// The events of one node.
struct Source {
    subscription: Subscription,
    node: NodeEngine,
    /// The time from which the client still lacks the events.
    next: i64,
    stream: Option<BoxStream<'static, Value>>,
}

impl Source {
    async fn open(
        &mut self,
        since: Option<i64>,
        until: Option<i64>,
    ) -> Result<BoxStream<'static, Value>> {
        let Subscription { nodes, query, .. } = &self.subscription;
        let node = &self.node;
        let mut target = format!("/events?{}", filters_parameter(&query.filters));
        for (key, time) in [("since", since), ("until", until)] {
            if let Some(time) = time.map(|time| time.max(1)) {
                target += &format!("&{key}={}.{:09}", time / SECOND, time % SECOND);
            }
        }
        let opened = async {
            let response = nodes.send(&node.id, &target, Request::default()).await?;
            if response.status().is_success() {
                return Ok(lines(response));
            }
            let refusal = read_json::<()>(response).await.err();
            Err(refusal
                .unwrap_or_else(|| silence(node))
                .context(format!("node {}", node.name)))
        };
        timeout(LISTING_TIMEOUT, opened)
            .await
            .map_err(|_| silence(node))?
    }

    /// Subscribes, and returns the past events that the client has asked for.
    async fn begin(&mut self) -> Result<Vec<Value>> {
        let mut past = Vec::new();
        if !self.subscription.wants_past() {
            self.stream = Some(self.open(None, None).await?);
            return Ok(past);
        }
        let deadline = Instant::now() + LISTING_TIMEOUT;
        let until = self.subscription.query.until;
        let end = self.subscription.start.min(until.unwrap_or(i64::MAX));
        let mut events = self.open(Some(self.next.min(end)), Some(end)).await?;
        let mut size = 0;
        while size < MAX_PAST
            && let Ok(Some(event)) = timeout_at(deadline, events.next()).await
        {
            size += event.to_string().len();
            past.extend(self.accept(event));
        }
        self.stream = self.open(Some(self.next), until).await.ok();
        Ok(past)
    }

    async fn follow(mut self, sender: mpsc::Sender<Value>) {
        loop {
            if let Some(mut events) = self.stream.take() {
                while let Some(event) = events.next().await {
                    if let Some(event) = self.accept(event) {
                        let _ = sender.send(event).await;
                    }
                }
            }
            if self.subscription.is_over() {
                return;
            }
            sleep(RETRY_AFTER).await;
            self.stream = self
                .open(Some(self.next), self.subscription.query.until)
                .await
                .ok();
        }
    }

    /// Adds the node to its own events. Every manager reports the swarm's: this one's are kept.
    fn accept(&mut self, mut event: Value) -> Option<Value> {
        self.next = self.next.max(event["timeNano"].as_i64()?.saturating_add(1));
        if event["scope"] == "swarm" {
            return self.node.is_own.then_some(event);
        }
        let attributes = event.pointer_mut("/Actor/Attributes")?;
        set(attributes, "node.id", self.node.id.as_str());
        set(attributes, "node.name", self.node.name.as_str());
        Some(event)
    }
}
