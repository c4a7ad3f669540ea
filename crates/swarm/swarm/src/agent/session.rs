//! One session with one manager.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prost::Message;
use retry::Backoff;
use swarm_wire::pb;
use swarm_wire::pb::dispatcher_client::DispatcherClient;
use swarm_wire::pb::readiness_client::ReadinessClient;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tracing::{debug, info, warn};

use super::logs;
use super::shared::Shared;
use crate::ca::MANAGER;
use crate::certificate::Leaf;
use crate::limits::{self, MAX_CLAIM_BYTES, MAX_FROM_MANAGER, WORKER_STREAM_WINDOW};
use crate::rpc::{RPC_TIMEOUT, time_for, with_deadline};
use crate::tls::dial;

/// How often to check whether the node's description has changed.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(20);
/// The longest pause between heartbeats in a swarm with the tunnel. Some NATs forget after 30 s.
const NAT_KEEPALIVE: Duration = Duration::from_secs(20);
/// Pauses before the executor gets a node object again that it could not apply.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// After this many sessions in a row have failed before they exchanged all tasks and states, the node is no longer ready.
const MAX_FAILED_SESSIONS: u32 = 3;

pub(super) struct Session<'a> {
    agent: &'a Shared,
    client: DispatcherClient<Channel>,
    id: String,
    description: pb::NodeDescription,
    /// The node object that the executor got last.
    node: watch::Sender<Option<pb::Node>>,
    /// Whether it could not apply it.
    unapplied: AtomicBool,
    /// Gossip keys that the executor has failed to apply.
    unapplied_keys: watch::Sender<Vec<pb::EncryptionKey>>,
    readiness_asked: Notify,
    /// The manager was told that this node's sessions fail.
    is_failing: bool,
    assignments_arrived: Notify,
    states_reported: Notify,
}

/// The result of a future that only returns on a failure.
type UntilFailure = Result<!, Status>;

/// Opens a session with the manager at `addr`, and returns why it ended. `id` is the last session's id and becomes this one's.
/// Sets `registered` once the session is open.
pub(super) async fn run(
    agent: &Shared,
    addr: &str,
    tcp: TcpStream,
    id: &mut String,
    registered: &mut bool,
) -> Status {
    match open(agent, addr, tcp, id).await {
        Ok((session, stream)) => {
            *registered = true;
            *id = session.id.clone();
            // The session counts as failed until it has exchanged tasks and states.
            agent.failed_sessions.fetch_add(1, Ordering::Relaxed);
            let ended = session.run(stream).await;
            agent.channel.send_replace(None);
            ended
        }
        Err(status) => status,
    }
}

async fn open<'a>(
    agent: &'a Shared,
    addr: &str,
    tcp: TcpStream,
    id: &str,
) -> Result<(Session<'a>, Streaming<pb::SessionMessage>), Status> {
    let tls = agent.identity.live.get().client.clone();
    let io = dial::within_deadline(addr, dial::handshake(tcp, tls, MANAGER)).await?;
    let answered = peer(&io);
    let channel = dial::channel(addr, io, Some(WORKER_STREAM_WINDOW)).await?;
    let mut client =
        DispatcherClient::new(channel.clone()).max_decoding_message_size(MAX_FROM_MANAGER);
    let description = describe(agent).await;
    let request = request(agent, id, description.clone()).await;
    let is_failing = request.sessions_fail;
    let opened = timeout(time_for(&request), async {
        let mut stream = client.session(request).await?.into_inner();
        let first = stream.message().await?.ok_or_else(|| closed("session"))?;
        Ok::<_, Status>((stream, first))
    });
    let opened = opened
        .await
        .map_err(|_| Status::deadline_exceeded("session initiation timed out"))?;
    let (stream, first) = opened?;
    let mut managers = first
        .managers
        .iter()
        .filter_map(|manager| manager.peer.as_ref());
    if !managers.any(|manager| manager.addr == addr)
        && let Some((manager_id, at)) = answered
        && manager_id != agent.identity.node_id
    {
        agent.local_directory().note_address(manager_id, at);
    }
    if first.directory.is_empty() && agent.has_tunnel() {
        warn!(
            "the leader runs Docker, which does not know `pontoon swarm anywhere`: this node keeps its tunnel, but learns of no changes. Move the managers to Pontoon"
        );
    }
    let session = Session {
        agent,
        client,
        id: first.session_id.clone(),
        description,
        node: watch::Sender::default(),
        unapplied: AtomicBool::default(),
        unapplied_keys: watch::Sender::default(),
        readiness_asked: Notify::new(),
        is_failing,
        assignments_arrived: Notify::new(),
        states_reported: Notify::new(),
    };
    info!(manager = addr, "opened a session with the manager");
    session.handle(first).await?;
    agent.reporter().report_all();
    agent.channel.send_replace(Some(channel));
    agent.status.send_modify(|status| status.connected = true);
    Ok((session, stream))
}

pub(super) fn sessions_fail(agent: &Shared) -> bool {
    agent.failed_sessions.load(Ordering::Relaxed) >= MAX_FAILED_SESSIONS
}

async fn request(
    agent: &Shared,
    id: &str,
    mut description: pb::NodeDescription,
) -> pb::SessionRequest {
    let labels = limits::fit_labels(&mut description);
    if labels > 0 {
        warn!(
            labels,
            "the engine's labels are too long for the swarm: leaving out the longest"
        );
    }
    // The newest claims come first.
    let claims = agent.worker.executor().claims().await;
    let mut claims = limits::batches(claims, MAX_CLAIM_BYTES, Message::encoded_len).into_iter();
    pb::SessionRequest {
        description: Some(description),
        session_id: id.to_owned(),
        directory_digest: agent.local_directory().digest(),
        reports_readiness: true,
        claims: claims.next().unwrap_or_default(),
        sessions_fail: sessions_fail(agent),
    }
}

/// Returns the node id and the address of the manager at the other end.
fn peer(io: &TlsStream<TcpStream>) -> Option<(String, SocketAddr)> {
    let (tcp, tls) = io.get_ref();
    let leaf = Leaf::from_der(tls.peer_certificates()?.first()?).ok()?;
    Some((leaf.subject.node_id, tcp.peer_addr().ok()?))
}

/// Returns the executor's description of the node, with the root CA that it trusts and its certificate's issuer.
async fn describe(agent: &Shared) -> pb::NodeDescription {
    let mut description = agent.worker.executor().describe().await;
    let credentials = agent.identity.live.get();
    let (subject, public_key) = credentials.issuer.clone();
    description.tls_info = Some(pb::NodeTlsInfo {
        trust_root: credentials.root_pem.clone(),
        cert_issuer_subject: subject,
        cert_issuer_public_key: public_key,
    });
    description
}

impl Session<'_> {
    async fn run(&self, stream: Streaming<pb::SessionMessage>) -> Status {
        let ended = tokio::select! {
            ended = self.heartbeat() => ended,
            ended = self.receive_messages(stream) => ended,
            ended = self.receive_assignments() => ended,
            ended = self.report_states() => ended,
            ended = self.publish_logs() => ended,
            ended = self.report_readiness() => ended,
            ended = self.watch_description() => ended,
            ended = self.note_success() => ended,
        };
        match ended {
            Err(status) => status,
            Ok(never) => never,
        }
    }

    /// Waits until tasks and states have been exchanged. A node whose sessions have failed then opens one as a ready node.
    async fn note_success(&self) -> UntilFailure {
        self.assignments_arrived.notified().await;
        self.states_reported.notified().await;
        self.agent.failed_sessions.store(0, Ordering::Relaxed);
        if self.is_failing {
            return Err(Status::ok("the node reports its tasks again"));
        }
        std::future::pending().await
    }

    async fn heartbeat(&self) -> UntilFailure {
        let mut client = self.client.clone();
        loop {
            let beat = client.heartbeat(with_deadline(pb::HeartbeatRequest {
                session_id: self.id.clone(),
            }));
            let beat = timeout(RPC_TIMEOUT, beat).await;
            let response = beat.map_err(|_| Status::deadline_exceeded("heartbeat timed out"))??;
            self.agent.remotes().retry_save();
            self.agent.local_directory().save();
            let period = response.into_inner().period.unwrap_or_default();
            let mut period = Duration::try_from(period).unwrap_or_default();
            if self.agent.has_tunnel() {
                period = period.min(NAT_KEEPALIVE);
            }
            sleep(period.max(Duration::from_millis(10))).await;
        }
    }

    async fn receive_messages(&self, mut stream: Streaming<pb::SessionMessage>) -> UntilFailure {
        let mut backoff = RETRY;
        loop {
            let unapplied = self.unapplied.load(Ordering::Relaxed);
            let keys = self.unapplied_keys.borrow().clone();
            tokio::select! {
                message = stream.message() => {
                    self.handle(message?.ok_or_else(|| closed("session"))?).await?;
                    backoff.reset();
                }
                () = sleep(backoff.pause()), if unapplied || !keys.is_empty() => {
                    if unapplied {
                        self.configure().await;
                    }
                    self.set_keys(keys).await;
                }
            }
        }
    }

    async fn configure(&self) {
        let node = self.node.borrow().clone();
        if let Some(node) = node {
            let applied = self.agent.worker.executor().configure(&node).await;
            self.unapplied.store(!applied, Ordering::Relaxed);
        }
    }

    async fn handle(&self, message: pb::SessionMessage) -> Result<(), Status> {
        if message.wants_readiness {
            self.readiness_asked.notify_one();
            return Ok(());
        }
        // The phase comes first: it decides whether gossip and tasks may send outside the tunnel.
        if !message.directory.is_empty() {
            self.update_directory(&message.directory).await?;
        }
        if message.directory.is_empty() || message.node.is_some() {
            self.update_node(message).await;
        }
        self.agent.update_detours();
        Ok(())
    }

    async fn update_directory(&self, difference: &[u8]) -> Result<(), Status> {
        let difference = serde_json::from_slice(difference).map_err(|error| {
            Status::internal(format!("cannot read the tunnel's directory: {error}"))
        })?;
        self.agent.local_directory().apply(difference);
        let directory = self.agent.local_directory().current();
        let mut applied = self.agent.applied_directory.lock().await;
        if *applied != directory || *self.agent.directory.borrow() != directory {
            self.agent.directory.send_replace(directory.clone());
            let executor = self.agent.worker.executor();
            executor.set_directory(directory.clone()).await;
            *applied = directory;
        }
        Ok(())
    }

    async fn update_node(&self, message: pb::SessionMessage) {
        self.agent.remotes().replace(&message.managers);
        let managers = message
            .managers
            .into_iter()
            .filter_map(|manager| manager.peer)
            .collect();
        self.agent.update_status(managers, message.node.as_ref());
        if let Some(node) = &message.node {
            let relevant = Some(pb::Node {
                meta: None,
                status: None,
                ..node.clone()
            });
            if self.node.send_replace(relevant.clone()) != relevant {
                self.configure().await;
            }
            let certificate = node
                .certificate
                .as_ref()
                .and_then(|certificate| certificate.status.as_ref());
            let rotate =
                certificate.is_some_and(|s| s.state() == pb::issuance_status::State::Rotate);
            // After a promotion or demotion, the certificate is for the wrong role.
            let is_manager = node.role() == pb::NodeRole::Manager;
            if rotate || is_manager != self.agent.identity.is_manager() {
                self.agent.renewal.request_certificate();
            }
        }
        // Pass it on even if the node trusts it already: a renewal in progress may restore the former root CA.
        if !message.root_ca.is_empty() {
            self.agent.renewal.request_root(message.root_ca);
        }
        self.set_keys(message.network_bootstrap_keys).await;
    }

    async fn set_keys(&self, keys: Vec<pb::EncryptionKey>) {
        let times: BTreeSet<_> = keys
            .iter()
            .map(|key| (key.subsystem.clone(), key.lamport_time))
            .collect();
        let mut known = self.agent.key_times.lock().await;
        if times.is_subset(&known) {
            return;
        }
        let executor = self.agent.worker.executor();
        if executor.set_network_bootstrap_keys(keys.clone()).await {
            *known = times;
            self.unapplied_keys.send_replace(Vec::new());
        } else {
            self.unapplied_keys.send_replace(keys);
        }
    }

    async fn receive_assignments(&self) -> UntilFailure {
        let mut client = self.client.clone();
        loop {
            let request = Request::new(pb::AssignmentsRequest {
                session_id: self.id.clone(),
            });
            let mut stream = client.assignments(request).await?.into_inner();
            let mut last = String::new();
            loop {
                let message = stream
                    .message()
                    .await?
                    .ok_or_else(|| closed("assignments"))?;
                let complete = message.r#type() == pb::assignments_message::Type::Complete;
                if !complete && message.applies_to != last {
                    warn!(
                        expected = last,
                        got = message.applies_to,
                        "missed an assignments message: requesting the complete set"
                    );
                    break;
                }
                last = message.results_in;
                self.agent.worker.assign(complete, message.changes).await;
                self.assignments_arrived.notify_one();
            }
        }
    }

    async fn report_states(&self) -> UntilFailure {
        loop {
            if !self.agent.reporter().has_unsent() {
                self.states_reported.notify_one();
            }
            let updates = self.agent.reporter().next().await;
            if let Err(status) = self.send(updates.clone()).await {
                self.agent.reporter().failed(&updates);
                return Err(status);
            }
        }
    }

    /// Reports task states. A manager refuses the whole batch if one task does not belong to this node: then sends each state alone
    /// and skips the refused ones.
    async fn send(
        &self,
        updates: Vec<pb::update_task_status_request::TaskStatusUpdate>,
    ) -> Result<(), Status> {
        let batches: Vec<_> = match self.update(updates.clone()).await {
            Err(status) if status.code() == Code::PermissionDenied && updates.len() > 1 => {
                updates.into_iter().map(|update| vec![update]).collect()
            }
            Err(status) if status.code() == Code::PermissionDenied => {
                return check_refusal(&status);
            }
            done => return done,
        };
        for batch in batches {
            match self.update(batch).await {
                Err(status) if status.code() == Code::PermissionDenied => check_refusal(&status)?,
                done => done?,
            }
        }
        Ok(())
    }

    async fn update(
        &self,
        updates: Vec<pb::update_task_status_request::TaskStatusUpdate>,
    ) -> Result<(), Status> {
        let request = with_deadline(pb::UpdateTaskStatusRequest {
            session_id: self.id.clone(),
            updates,
        });
        let time = time_for(request.get_ref());
        let sent = timeout(time, self.client.clone().update_task_status(request)).await;
        sent.map_err(|_| Status::deadline_exceeded("reporting task states timed out"))??;
        Ok(())
    }

    async fn publish_logs(&self) -> UntilFailure {
        let Some(channel) = self.agent.channel.borrow().clone() else {
            return std::future::pending().await;
        };
        match logs::listen(&self.agent.worker, &self.agent.identity.node_id, channel).await {
            Err(status) if status.code() == Code::Unimplemented => std::future::pending().await,
            ended => ended,
        }
    }

    async fn report_readiness(&self) -> UntilFailure {
        loop {
            self.readiness_asked.notified().await;
            let json = self.agent.worker.executor().readiness().await;
            let Some(channel) = self.agent.channel.borrow().clone() else {
                continue;
            };
            let report = with_deadline(pb::ReadinessReport { json });
            // The manager asks again.
            if let Err(status) = ReadinessClient::new(channel).report(report).await {
                debug!(%status, "failed to report this node's readiness");
            }
        }
    }

    async fn watch_description(&self) -> UntilFailure {
        let mut credentials = self.agent.identity.live.watch();
        while describe(self.agent).await == self.description {
            tokio::select! {
                () = sleep(DESCRIBE_INTERVAL) => {}
                _ = credentials.changed() => {}
                () = self.agent.worker.executor().description_changed() => {}
            }
        }
        Err(Status::ok("the node's description changed"))
    }
}

/// Ignores the refusal "cannot update a task not assigned this node". Any other one is about this node and ends the session.
fn check_refusal(status: &Status) -> Result<(), Status> {
    if !status.message().contains("not assigned") {
        return Err(status.clone());
    }
    debug!(%status, "the manager refused a task's state");
    Ok(())
}

fn closed(stream: &str) -> Status {
    Status::unavailable(format!("the manager closed the {stream} stream"))
}
