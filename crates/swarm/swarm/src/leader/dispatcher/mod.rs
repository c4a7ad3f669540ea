//! The gRPC service `Dispatcher`: sessions with nodes, their heartbeats, the tasks assigned to them, and the states they report.

mod assignment_stream;
pub(super) mod assignments;
mod changes;
mod directory;
mod liveness;
pub(super) mod node_sessions;
pub(super) mod node_status;
mod readiness;
mod ready_nodes;
mod session_stream;
mod sessions;
pub(super) mod status_reports;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::node_status::State as NodeState;
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tracing::{debug, info, warn};

use self::assignment_stream::dispatcher_stopped;
use self::directory::Publisher;
use self::node_sessions::NodeSessions;
use self::readiness::Readiness;
use self::ready_nodes::{ReadyNode, ReadyNodes};
use self::session_stream::must_disconnect;
use self::sessions::Sessions;
use self::status_reports::Reports;
use super::background::{Background, end_stream};
use crate::allocator::attachment_addresses;
use crate::anywhere::rules::{admit, check_clone};
use crate::ext::{NodeExt, TaskExt};
use crate::homes;
use crate::id::new_id;
use crate::limits::fit_labels;
use crate::pass::Pass;
use crate::replica::access::{Caller, caller};
use crate::replica::grpc_store::{ClusterStore, store_status};

pub(super) use self::node_status::mark_nodes_unknown;

pub(crate) const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(5);
/// With a shorter period, every node would count as down at once.
const MIN_HEARTBEAT: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Dispatcher {
    cluster: ClusterStore,
    sessions: Arc<Sessions>,
    ready_nodes: ReadyNodes,
    directory: Publisher,
    pub(super) readiness: Readiness,
    reports: Arc<Reports>,
    background: Background,
}

impl Dispatcher {
    /// Waits for all nodes in the store to open a session. Those that do not within some heartbeats are marked as down.
    pub fn start(cluster: ClusterStore, manager_id: &str, background: Background) -> Self {
        let reports = Arc::new(Reports::default());
        background.spawn(status_reports::run(
            cluster.store.clone(),
            manager_id.to_owned(),
            reports.clone(),
            background.clone(),
        ));

        let ready_nodes = ReadyNodes::start(cluster.clone(), &background);

        let state = cluster.view();
        let period = heartbeat_period(&state, &cluster.cluster_id);
        let mut nodes = NodeSessions::default();
        for node in state.nodes.values() {
            let down = node.state() == NodeState::Down;
            nodes.restore(Instant::now(), &node.id, down, period);
        }
        let sessions = Arc::new(Sessions::new(nodes));
        background.spawn(liveness::run(
            cluster.clone(),
            sessions.clone(),
            background.clone(),
        ));
        background.spawn({
            let (store, sessions) = (cluster.store.clone(), sessions.clone());
            let background = background.clone();
            async move { changes::run(store, &sessions, background).await }
        });
        let directory = Publisher::new(cluster.clone());
        background.spawn({
            let directory = directory.clone();
            let background = background.clone();
            async move {
                background.until_stopping(directory.run()).await;
            }
        });
        Self {
            readiness: Readiness::new(cluster.clone(), background.clone()),
            cluster,
            directory,
            sessions,
            ready_nodes,
            reports,
            background,
        }
    }

    /// See [`crate::manager::Manager::note_away_nodes`].
    pub fn note_away_nodes(&self, nodes: &BTreeSet<String>) -> BTreeSet<String> {
        let state = self.cluster.view();
        let mut to_stop = BTreeSet::new();
        for id in nodes {
            self.sessions.lock().note_stand_in(Instant::now(), id);
            if state
                .nodes
                .get(id)
                .is_none_or(|node| node.state() == NodeState::Down)
            {
                to_stop.insert(id.clone());
            } else {
                let stopping = state
                    .node_tasks(id)
                    .filter(|task| !task.should_run() && !task.has_stopped())
                    .filter(|task| !has_waiting_successor(&state, task));
                to_stop.extend(stopping.map(|task| crate::task_name(task)));
            }
        }
        to_stop
    }

    /// Continues the session that the node names, if it is open, or opens a new one. Marks the node as READY.
    async fn register(
        &self,
        caller: &Caller,
        request: pb::SessionRequest,
    ) -> Result<String, Status> {
        // This comes first, because a node that has joined after the backup may have the newest data.
        self.note_claims(&caller.node_id, &request).await?;
        let state = self.cluster.view();
        let Some(stored) = state.nodes.get(&caller.node_id) else {
            return Err(Status::not_found("node not found"));
        };
        // The transaction checks again. A refused attempt must not count as a heartbeat.
        admit(&state, stored, request.description.as_ref()).map_err(Status::failed_precondition)?;
        let addr = self.node_addr(caller);
        let is_silent = self
            .sessions
            .lock()
            .is_silent(Instant::now(), &caller.node_id);
        if !is_silent && let Err(error) = check_clone(stored, &request, addr) {
            warn!(node.id = caller.node_id, %addr, "refused a host that has the id of a running node: it may be a clone");
            // If this number grows, the host knows that it has not just rebooted.
            let heartbeats = self
                .sessions
                .lock()
                .heartbeats(&caller.node_id)
                .to_be_bytes();
            return Err(Status::with_details(
                tonic::Code::AlreadyExists,
                error,
                heartbeats.to_vec().into(),
            ));
        }
        let session_id = {
            let mut nodes = self.sessions.lock();
            match nodes.check(&caller.node_id, &request.session_id) {
                Ok(()) => request.session_id,
                Err(_) => {
                    if let Some(other) = nodes.find_clone(&caller.node_id, addr) {
                        warn!(
                            node.id = caller.node_id, %addr, %other,
                            "two hosts have the same node id: one is a clone. Run `docker swarm leave` on it, and join again"
                        );
                    }
                    let session_id = new_id();
                    let period = heartbeat_period(&state, &self.cluster.cluster_id);
                    nodes.register(Instant::now(), &caller.node_id, session_id.clone(), period)?;
                    session_id
                }
            }
        };
        self.sessions.notify(&caller.node_id);
        let node = ReadyNode {
            id: caller.node_id.clone(),
            addr,
            description: request.description,
            sessions_fail: request.sessions_fail,
        };
        self.ready_nodes.store(node).await?;
        info!(node.id = caller.node_id, addr = %caller.addr, "node opened a session");
        Ok(session_id)
    }
}

impl Dispatcher {
    async fn note_claims(&self, node_id: &str, request: &pb::SessionRequest) -> Result<(), Status> {
        if !homes::has_news(
            &self.cluster.view(),
            node_id,
            &request.claims,
            SystemTime::now(),
        ) {
            return Ok(());
        }
        let name = request.description.as_ref().map_or("", |own| &own.hostname);
        let note = |pass: &mut Pass| homes::note_claims(pass, node_id, name, &request.claims);
        let store = &self.cluster.store;
        let noted = store.update(|tx| Pass::once(tx, SystemTime::now(), note));
        noted.await.map_err(store_status)
    }

    /// The address at which other nodes find a node. A manager's own agent calls from the same host, perhaps over loopback: then it
    /// is the one that the manager advertises.
    fn node_addr(&self, caller: &Caller) -> IpAddr {
        let group = self.cluster.store.status();
        let group = group.borrow();
        let mut members = group.members.values();
        members
            .find(|member| member.node_id == caller.node_id)
            .and_then(|member| member.addr.parse::<SocketAddr>().ok())
            .map_or(caller.addr, |advertised| advertised.ip())
    }
}

/// Whether a new task waits for this one's fixed address or data. Until it starts, the old one has to serve.
fn has_waiting_successor(state: &State, old: &pb::Task) -> bool {
    let addresses = attachment_addresses(&old.networks);
    state.service_tasks(&old.service_id).any(|new| {
        new.slot == old.slot
            && new.should_run()
            && (!addresses.is_disjoint(&attachment_addresses(&new.networks))
                || homes::precedes(state, old))
    })
}

/// A node that is silent for so long is down.
pub(super) fn down_after(state: &State, cluster_id: &str) -> Duration {
    heartbeat_period(state, cluster_id) * node_sessions::GRACE
}

fn heartbeat_period(state: &State, cluster_id: &str) -> Duration {
    let cluster = state.clusters.get(cluster_id);
    cluster
        .and_then(|cluster| cluster.spec.as_ref()?.dispatcher.as_ref()?.heartbeat_period)
        .and_then(|period| Duration::try_from(period).ok())
        .filter(|period| !period.is_zero())
        .map_or(DEFAULT_HEARTBEAT, |period| period.max(MIN_HEARTBEAT))
}

type Stream<T> = ReceiverStream<Result<T, Status>>;

#[tonic::async_trait]
impl pb::dispatcher_server::Dispatcher for Dispatcher {
    type SessionStream = Stream<pb::SessionMessage>;
    type TasksStream = Stream<pb::TasksMessage>;
    type AssignmentsStream = Stream<pb::AssignmentsMessage>;

    async fn session(
        &self,
        request: Request<pb::SessionRequest>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let caller = caller(&request)?;
        let mut request = request.into_inner();
        let known_digest = std::mem::take(&mut request.directory_digest);
        let can_report = request.reports_readiness;
        // Docker's nodes send all of their labels.
        let labels = request.description.as_mut().map_or(0, fit_labels);
        if labels > 0 {
            warn!(
                node.id = caller.node_id,
                labels, "the labels of a node's engine are too long: leaving out the longest"
            );
        }
        let session_id = self.register(&caller, request).await?;
        let reporter = self.readiness.add(&caller.node_id, can_report);
        let directory = self.directory.subscribe(known_digest);
        let (sink, stream) = mpsc::channel(1);
        let dispatcher = self.clone();
        self.background.spawn(async move {
            let messages = session_stream::run(
                &dispatcher.cluster,
                &dispatcher.sessions,
                &caller.node_id,
                &session_id,
                directory,
                &reporter.asked,
                &sink,
            );
            let ended = dispatcher.background.until_stopping(messages).await;
            dispatcher.readiness.remove(&caller.node_id, &reporter);
            let ended = ended.unwrap_or_else(|| Some(must_disconnect()));
            debug!(node.id = caller.node_id, ?ended, "session stream ended");
            if let Some(status) = ended {
                end_stream(&sink, status).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn heartbeat(
        &self,
        request: Request<pb::HeartbeatRequest>,
    ) -> Result<Response<pb::HeartbeatResponse>, Status> {
        let caller = caller(&request)?;
        let session_id = request.into_inner().session_id;
        // Vary the period by 10 %, so that not all nodes send their heartbeats at the same time.
        let period = heartbeat_period(&self.cluster.view(), &self.cluster.cluster_id)
            .mul_f64(rand::random_range(0.9..1.1));
        self.sessions
            .lock()
            .heartbeat(Instant::now(), &caller.node_id, &session_id, period)?;
        Ok(Response::new(pb::HeartbeatResponse {
            period: swarm_wire::prost_types::Duration::try_from(period).ok(),
        }))
    }

    async fn update_task_status(
        &self,
        request: Request<pb::UpdateTaskStatusRequest>,
    ) -> Result<Response<pb::UpdateTaskStatusResponse>, Status> {
        let caller = caller(&request)?;
        let mut request = request.into_inner();
        self.sessions
            .lock()
            .check(&caller.node_id, &request.session_id)?;
        let state = self.cluster.view();
        let assigned =
            |report: &TaskStatusUpdate| state.tasks.get(&report.task_id).map(|task| &task.node_id);
        if request
            .updates
            .iter()
            .any(|report| assigned(report).is_some_and(|node_id| *node_id != caller.node_id))
        {
            return Err(Status::permission_denied(
                "cannot update a task not assigned this node",
            ));
        }
        // The others were removed.
        request.updates.retain(|report| assigned(report).is_some());
        match self.reports.add(request.updates) {
            true => Ok(Response::new(pb::UpdateTaskStatusResponse {})),
            false => Err(dispatcher_stopped()),
        }
    }

    async fn needed_volumes(
        &self,
        request: Request<pb::VolumeUse>,
    ) -> Result<Response<pb::VolumeUse>, Status> {
        let caller = caller(&request)?;
        let state = self.cluster.view();
        let node = state.nodes.get(&caller.node_id);
        let node = node.ok_or_else(|| Status::not_found("node not found"))?;
        let needed = homes::needed_volumes(&state, node);
        let mut asked = request.into_inner();
        asked.volumes.retain(|name| needed.contains(name));
        asked.services.retain(|id| state.services.contains_key(id));
        Ok(Response::new(asked))
    }

    async fn update_volume_status(
        &self,
        _: Request<pb::UpdateVolumeStatusRequest>,
    ) -> Result<Response<pb::UpdateVolumeStatusResponse>, Status> {
        Err(Status::unimplemented(
            "cluster volumes are not supported by this manager",
        ))
    }

    async fn tasks(
        &self,
        _: Request<pb::TasksRequest>,
    ) -> Result<Response<Self::TasksStream>, Status> {
        Err(Status::unimplemented(
            "Tasks was replaced by Assignments in Docker 1.13",
        ))
    }

    async fn assignments(
        &self,
        request: Request<pb::AssignmentsRequest>,
    ) -> Result<Response<Self::AssignmentsStream>, Status> {
        let caller = caller(&request)?;
        let session_id = request.into_inner().session_id;
        self.sessions.lock().check(&caller.node_id, &session_id)?;
        let (sink, stream) = mpsc::channel(1);
        let dispatcher = self.clone();
        self.background.spawn(async move {
            let messages = assignment_stream::run(
                &dispatcher.cluster,
                &dispatcher.sessions,
                &caller.node_id,
                &session_id,
                &sink,
            );
            let ended = dispatcher.background.until_stopping(messages).await;
            if let Some(status) = ended.unwrap_or_else(|| Some(dispatcher_stopped())) {
                end_stream(&sink, status).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
