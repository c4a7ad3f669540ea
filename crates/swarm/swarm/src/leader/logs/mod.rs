//! The gRPC services `Logs` and `LogBroker`: a reader subscribes to logs, the nodes that run the tasks publish their lines, and the
//! leader passes them on.
//!
//! ```text
//! SubscribeLogs ─► subscription ─► ListenSubscriptions (to the nodes with selected tasks)
//!        ▲                                   │
//!        └──────── PublishLogs ◄─────────────┘
//! ```

mod broker;

use std::collections::BTreeSet;
use std::time::Duration;

use raft_store::State;
use swarm_wire::pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use self::broker::{Broker, Targets};
use super::background::Background;
use crate::ext::{NodeExt, TaskExt};
use crate::replica::access::caller;
use crate::replica::grpc_store::ClusterStore;
use crate::replica::state_watcher::StateWatcher;

/// Messages buffered between a publishing node and a slow reader.
const BUFFER: usize = 16;
/// When all tasks of a followed log have ended, the log is complete once the nodes have sent nothing for this long.
const QUIET: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Logs {
    cluster: ClusterStore,
    broker: Broker,
    background: Background,
}

type Lines = mpsc::Receiver<Result<pb::SubscribeLogsMessage, Status>>;

impl Logs {
    pub fn new(cluster: ClusterStore, background: Background) -> Self {
        Self {
            cluster,
            broker: Broker::default(),
            background,
        }
    }

    /// Returns the log lines of the selected services, tasks and nodes. They end when every node has sent what it has or, when
    /// following, when the receiver is dropped or the selected tasks have ended. An error at the end names logs that are missing.
    pub fn subscribe(
        &self,
        selector: pb::LogSelector,
        options: pb::LogSubscriptionOptions,
    ) -> Result<Lines, Status> {
        if selector == pb::LogSelector::default() {
            return Err(Status::invalid_argument("log selector must not be empty"));
        }
        let watcher = self.cluster.watch();
        let (sink, lines) = mpsc::channel(BUFFER);
        let targets = targets(&self.cluster.view(), &selector, options.follow);
        let nodes = targets.nodes.clone();
        let (id, closed) =
            self.broker
                .open(selector.clone(), options.clone(), targets, sink.clone());
        let logs = self.clone();
        self.background.spawn(async move {
            tokio::select! {
                () = closed.cancelled() => {}
                () = logs.background.stopping() => {}
                () = sink.closed() => {}
                () = logs.follow_tasks(&id, watcher, &selector), if options.follow => {}
                () = logs.skip_silent_nodes(&id, &nodes), if !options.follow => {}
            }
            logs.broker.close(&id);
        });
        Ok(lines)
    }

    /// Ends the wait for nodes that miss their heartbeats. Their connections stay open much longer.
    async fn skip_silent_nodes(&self, id: &str, nodes: &BTreeSet<String>) {
        loop {
            tokio::time::sleep(QUIET).await;
            let state = self.cluster.view();
            for node in nodes {
                if state.nodes.get(node).is_none_or(|node| node.is_silent()) {
                    self.broker.finish_node(id, node, Some("is not available"));
                }
            }
        }
    }

    /// Subscribes at further nodes when selected tasks are scheduled there. Returns when no more lines can come.
    async fn follow_tasks(&self, id: &str, mut watcher: StateWatcher, selector: &pb::LogSelector) {
        let mut state = self.cluster.view();
        while !have_ended(&state, selector) {
            match watcher.next().await {
                Some(next) => state = next,
                None => return,
            }
            self.broker.extend(id, targets(&state, selector, true));
        }
        // Nodes do not report the end of a log that is followed.
        let mut before = None;
        loop {
            let delivered = self.broker.delivered(id);
            if delivered.is_some() && delivered == before {
                return;
            }
            before = delivered;
            tokio::time::sleep(QUIET).await;
        }
    }

    /// Tells a node which subscriptions it has to publish to, until it closes the stream.
    async fn announce_subscriptions(
        &self,
        node_id: &str,
        sink: mpsc::Sender<Result<pb::SubscriptionMessage, Status>>,
    ) {
        let mut changed = self.broker.connect(node_id);
        let mut announced = Default::default();
        loop {
            changed.mark_unchanged();
            for message in self.broker.announcements(node_id, &mut announced) {
                if sink.send(Ok(message)).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = sink.closed() => return,
            }
        }
    }

    /// Passes the lines that a node publishes on to the reader. The first message sets `subscription`.
    async fn pass_on(
        &self,
        node_id: &str,
        mut stream: Streaming<pb::PublishLogsMessage>,
        subscription: &mut Option<String>,
    ) -> Result<(), Status> {
        while let Some(message) = stream.message().await? {
            if message.subscription_id.is_empty() {
                return Err(Status::invalid_argument("missing subscription ID"));
            }
            let id = subscription.get_or_insert_with(|| message.subscription_id.clone());
            if *id != message.subscription_id {
                return Err(Status::invalid_argument(
                    "different subscription IDs in the same session",
                ));
            }
            let Some(sink) = self.broker.sink(id) else {
                return Err(Status::not_found("unknown subscription ID"));
            };
            if message.close {
                return Ok(());
            }
            // A node may only publish its own logs.
            let is_foreign = |message: &&pb::LogMessage| {
                message.context.as_ref().map(|c| c.node_id.as_str()) != Some(node_id)
            };
            if let Some(foreign) = message.messages.iter().find(is_foreign) {
                let received = foreign
                    .context
                    .as_ref()
                    .map_or("", |context| &context.node_id);
                return Err(Status::permission_denied(format!(
                    "invalid NodeID: expected={node_id};received={received}"
                )));
            }
            let lines = pb::SubscribeLogsMessage {
                messages: message.messages,
            };
            if sink.send(Ok(lines)).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// Whether only tasks are selected and all of them have ended. Services and nodes may get new tasks at any time.
fn have_ended(state: &State, selector: &pb::LogSelector) -> bool {
    let ended = |id: &String| state.tasks.get(id).is_none_or(|task| task.ended());
    selector.service_ids.is_empty()
        && selector.node_ids.is_empty()
        && selector.task_ids.iter().all(ended)
}

/// Finds the nodes of the selected tasks. Unless following, tasks of a service that never ran are left out.
fn targets(state: &State, selector: &pb::LogSelector, follow: bool) -> Targets {
    let mut targets = Targets::default();
    targets.nodes.extend(selector.node_ids.iter().cloned());
    let ran = |task: &&std::sync::Arc<pb::Task>| {
        let state = task.status.as_ref().map_or(0, |status| status.state);
        follow || state >= pb::TaskState::Running as i32
    };
    let named = selector
        .task_ids
        .iter()
        .filter_map(|id| state.tasks.get(id));
    let of_services = selector
        .service_ids
        .iter()
        .flat_map(|id| state.service_tasks(id).filter(ran));
    for task in named.chain(of_services) {
        match task.node_id.is_empty() {
            true => targets.unscheduled.insert(task.id.clone()),
            false => targets.nodes.insert(task.node_id.clone()),
        };
    }
    targets
}

#[tonic::async_trait]
impl pb::logs_server::Logs for Logs {
    type SubscribeLogsStream = ReceiverStream<Result<pb::SubscribeLogsMessage, Status>>;

    async fn subscribe_logs(
        &self,
        request: Request<pb::SubscribeLogsRequest>,
    ) -> Result<Response<Self::SubscribeLogsStream>, Status> {
        let request = request.into_inner();
        let lines = self.subscribe(
            request.selector.unwrap_or_default(),
            request.options.unwrap_or_default(),
        )?;
        Ok(Response::new(ReceiverStream::new(lines)))
    }
}

#[tonic::async_trait]
impl pb::log_broker_server::LogBroker for Logs {
    type ListenSubscriptionsStream = ReceiverStream<Result<pb::SubscriptionMessage, Status>>;

    async fn listen_subscriptions(
        &self,
        request: Request<pb::ListenSubscriptionsRequest>,
    ) -> Result<Response<Self::ListenSubscriptionsStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let (sink, stream) = mpsc::channel(BUFFER);
        let logs = self.clone();
        self.background.spawn(async move {
            let announce = logs.announce_subscriptions(&node_id, sink);
            logs.background.until_stopping(announce).await;
            logs.broker.disconnect(&node_id);
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<pb::PublishLogsMessage>>,
    ) -> Result<Response<pb::PublishLogsResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut subscription = None;
        let passed_on = self.pass_on(&node_id, request.into_inner(), &mut subscription);
        let ended = self.background.until_stopping(passed_on).await;
        let ended = ended.unwrap_or_else(|| Err(Status::aborted("the manager is stopping")));
        if let Some(id) = subscription {
            self.broker
                .finish_node(&id, &node_id, ended.as_ref().err().map(Status::message));
        }
        ended.map(|()| Response::new(pb::PublishLogsResponse {}))
    }
}
