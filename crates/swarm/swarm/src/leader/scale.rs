//! Measures a manager with thousands of nodes, whose agents are simulated: `make bench PARTS=scale`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use prost::Message;
use raft_store::{Error, State, Store, Tx};
use swarm_wire::pb;
use swarm_wire::pb::dispatcher_server::Dispatcher as _;
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;
use tokio_stream::StreamExt;
use tonic::{Request, Status};

use super::background::Background;
use super::dispatcher::{DEFAULT_HEARTBEAT, Dispatcher};
use super::reconciler::{self, sim};
use crate::control::Control;
use crate::ext::TaskExt;
use crate::replica::access::Caller;
use crate::replica::grpc_store::ClusterStore;
use crate::testing::open_store;

const REPLICAS: usize = 300;

/// One simulated node.
#[derive(Clone)]
struct Agent {
    dispatcher: Dispatcher,
    id: String,
    received: Arc<AtomicUsize>,
}

impl Agent {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(Caller {
            node_id: self.id.clone(),
            addr: IpAddr::from([192, 0, 2, 1]),
        });
        request
    }

    fn count(&self, message: &impl Message) {
        let bytes = message.encoded_len();
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    async fn run(self) -> Result<(), Status> {
        let request = pb::SessionRequest {
            description: Some(pb::NodeDescription {
                hostname: self.id.clone(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let session = self.dispatcher.session(self.request(request)).await?;
        let mut session = session.into_inner();
        let first = session.next().await.ok_or_else(|| Status::aborted(""))??;
        self.count(&first);
        let session_id = first.session_id;
        let request = pb::AssignmentsRequest {
            session_id: session_id.clone(),
        };
        let assignments = self.dispatcher.assignments(self.request(request)).await?;
        let mut assignments = assignments.into_inner();
        let mut heartbeat = tokio::time::interval(DEFAULT_HEARTBEAT);
        loop {
            tokio::select! {
                message = session.next() => match message {
                    Some(message) => self.count(&message?),
                    None => return Ok(()),
                },
                message = assignments.next() => match message {
                    Some(message) => {
                        let message = message?;
                        self.count(&message);
                        tokio::spawn(self.clone().start_tasks(session_id.clone(), message));
                    }
                    None => return Ok(()),
                },
                _ = heartbeat.tick() => {
                    let session_id = session_id.clone();
                    let beat = self.request(pb::HeartbeatRequest { session_id });
                    self.dispatcher.heartbeat(beat).await?;
                }
            }
        }
    }

    /// Reports each state of the new tasks, up to RUNNING.
    async fn start_tasks(self, session_id: String, message: pb::AssignmentsMessage) {
        let items = message.changes.into_iter();
        let tasks: Vec<String> = items
            .filter_map(|change| match change.assignment?.item? {
                pb::assignment::Item::Task(task) => {
                    (task.observed() == pb::TaskState::Assigned).then_some(task.id)
                }
                _ => None,
            })
            .collect();
        let states = [
            pb::TaskState::Accepted,
            pb::TaskState::Preparing,
            pb::TaskState::Ready,
            pb::TaskState::Starting,
            pb::TaskState::Running,
        ];
        for state in states {
            let update = |task_id: &String| TaskStatusUpdate {
                data: Vec::new(),
                task_id: task_id.clone(),
                status: Some(pb::TaskStatus {
                    state: state.into(),
                    ..Default::default()
                }),
            };
            let request = self.request(pb::UpdateTaskStatusRequest {
                session_id: session_id.clone(),
                updates: tasks.iter().map(update).collect(),
            });
            if self.dispatcher.update_task_status(request).await.is_err() {
                return;
            }
        }
    }
}

fn create_cluster(tx: &mut Tx, nodes: usize, networks: usize) -> Result<(), Error> {
    tx.create(pb::Cluster {
        id: "cluster".into(),
        ..Default::default()
    })?;
    for n in 0..networks {
        let name = format!("net{n}");
        let config = pb::IpamConfig {
            subnet: format!("10.{n}.0.0/16"),
            ..Default::default()
        };
        tx.create(pb::Network {
            id: name.clone(),
            spec: Some(pb::NetworkSpec {
                annotations: Some(sim::named(&name)),
                ipam: Some(pb::IpamOptions {
                    configs: vec![config],
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        })?;
    }
    for n in 0..nodes {
        tx.create(pb::Node {
            id: format!("node{n}"),
            spec: Some(pb::NodeSpec::default()),
            ..Default::default()
        })?;
    }
    Ok(())
}

async fn wait(what: &str, store: &Store, done: impl Fn(&State) -> bool) -> Duration {
    let started = Instant::now();
    while !done(&store.view()) {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let time = started.elapsed();
        assert!(time < Duration::from_secs(1200), "{what} takes too long");
    }
    started.elapsed()
}

/// Resident memory of this process in bytes.
fn memory() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib: usize = line
        .unwrap()
        .split_whitespace()
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    kib << 10
}

async fn measure(nodes: usize, tasks: usize, networks: usize) {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(dir.path()).await;
    let services = tasks / REPLICAS;
    let created = store.update(|tx| create_cluster(tx, nodes, networks)).await;
    created.unwrap();
    let background = Background::default();
    background.spawn(reconciler::run(
        store.clone(),
        Vec::new(),
        super::plugins::Link::default(),
        background.clone(),
    ));
    let cluster = ClusterStore {
        store: store.clone(),
        cluster_id: "cluster".into(),
    };
    let dispatcher = Dispatcher::start(cluster, "manager", background.clone());
    let received = Arc::new(AtomicUsize::new(0));
    for n in 0..nodes {
        let agent = Agent {
            dispatcher: dispatcher.clone(),
            id: format!("node{n}"),
            received: received.clone(),
        };
        background.spawn(async move {
            let ended = agent.clone().run().await;
            if let Err(status) = ended
                && status.code() != tonic::Code::Aborted
            {
                eprintln!("{}: {status}", agent.id);
            }
        });
    }
    let ready = |node: &Arc<pb::Node>| {
        let status = node.status.as_ref();
        status.is_some_and(|s| s.state() == pb::node_status::State::Ready)
    };
    let joined = wait("joining", &store, |s| s.nodes.values().all(ready)).await;
    println!("{nodes} nodes: all have a session after {joined:.1?}");

    let (before, sent) = (memory(), received.load(Ordering::Relaxed));
    let started = Instant::now();
    // The longest time that a read has waited for the Raft thread.
    let reads = tokio::spawn({
        let (store, background) = (store.clone(), background.clone());
        async move {
            let mut longest = Duration::ZERO;
            let mut asked = Instant::now();
            while let Some(read) = background.until_stopping(store.read()).await {
                read.unwrap();
                longest = longest.max(asked.elapsed());
                tokio::time::sleep(Duration::from_millis(50)).await;
                asked = Instant::now();
            }
            longest
        }
    });
    let control = Control::new(store.clone());
    for n in 0..services {
        let mut spec = pb::ServiceSpec {
            annotations: Some(sim::named(&format!("service{n}"))),
            ..Default::default()
        };
        sim::set_image(&mut spec, "nginx");
        sim::set_replicas(&mut spec, REPLICAS as u64);
        sim::join(&mut spec, &format!("net{}", n % networks));
        control.create_service(spec).await.unwrap();
    }
    let created = started.elapsed();
    let reached = |state: pb::TaskState| {
        move |s: &State| {
            let reached = |task: &&Arc<pb::Task>| task.observed() >= state;
            s.tasks.len() == services * REPLICAS && s.tasks.values().all(|task| reached(&task))
        }
    };
    wait("placing", &store, reached(pb::TaskState::Assigned)).await;
    let placed = started.elapsed();
    wait("starting", &store, reached(pb::TaskState::Running)).await;
    let running = started.elapsed();
    let bytes = received.load(Ordering::Relaxed) - sent;
    let mut per_node: BTreeMap<String, usize> = BTreeMap::new();
    for task in store.view().tasks.values() {
        *per_node.entry(task.node_id.clone()).or_default() += 1;
    }
    println!(
        "{tasks} tasks on {nodes} nodes, {} to {} each: services created after {created:.1?}, placed after {placed:.1?}, running after {running:.1?}",
        per_node.values().min().unwrap(),
        per_node.values().max().unwrap(),
    );
    println!(
        "per node: {} bytes sent, {} KiB of memory (of which {} KiB before the tasks)",
        bytes / nodes,
        (memory() / nodes) >> 10,
        (before / nodes) >> 10
    );
    background.stop().await;
    println!(
        "longest wait for the Raft thread: {:.1?}",
        reads.await.unwrap()
    );
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: make bench PARTS=scale"]
async fn placing_thirty_tasks_on_each_node() {
    let nodes = std::env::var("NODES").map_or(1_000, |nodes| nodes.parse().unwrap());
    measure(nodes, 30 * nodes, 10).await;
}
