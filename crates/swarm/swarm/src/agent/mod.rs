//! The agent: it keeps a session with the managers, runs the tasks they assign to this node, and reports the tasks' states.
//!
//! ```text
//!   managers ◄── session: heartbeats, node and keys, assignments, task states, log subscriptions
//!                   │ assignments                ▲ states
//!                worker ── task, task, task … ───┘        (each drives its `TaskController` from state to state)
//!                   │
//!                tasks.db: tasks keep running without a manager and are taken up again after a restart
//! ```

mod connection;
mod database;
mod dependencies;
mod directory;
mod engine_offer;
mod executor;
mod logs;
mod remotes;
mod renewal;
mod reporter;
mod runner;
mod session;
mod shared;
mod slots;
pub(crate) mod state_machine;
mod worker;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use swarm_wire::pb;
use swarm_wire::pb::dispatcher_client::DispatcherClient;
use swarm_wire::pb::resource_allocator_client::ResourceAllocatorClient;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::Channel;
use tracing::warn;

use self::database::{Database, Write};
use self::directory::LocalDirectory;
use self::remotes::Remotes;
use self::renewal::Renewal;
use self::shared::Shared;
use self::worker::Worker;
use crate::anywhere::Directory;
use crate::ca::{Error, Identity};
use crate::limits::{MAX_BATCH, batches};
use crate::rpc::with_deadline;

pub use self::directory::{remove_stored_directory, stored_directory};
pub use self::executor::{Dependencies, Executor, TaskController, TaskError};
pub use self::shared::{OwnManager, Status};
pub use crate::tls::dial::Route;

/// Returns the managers (`host:port`) that are stored in `dir`.
pub fn known_managers(dir: &Path) -> Vec<String> {
    let peers = Remotes::load(dir, &[]).peers();
    peers.into_iter().map(|peer| peer.addr).collect()
}

#[derive(Clone, Debug)]
pub struct Config {
    /// `<data-root>/swarm`; tasks are stored in `worker/`.
    pub dir: PathBuf,
    /// Takes the tunnel's directory while `dir` cannot be written.
    pub exec_root: Option<PathBuf>,
    /// Known managers (`host:2377`).
    pub managers: Vec<String>,
    pub own_manager: Option<OwnManager>,
    pub availability: i32,
}

/// This node's agent. Clones share it.
#[derive(Clone)]
pub struct Agent(Arc<Inner>);

struct Inner {
    shared: Shared,
    database: Database,
    writer: Mutex<Option<JoinHandle<()>>>,
    background: TaskTracker,
    stop: CancellationToken,
}

impl Agent {
    /// Starts the tasks that were assigned earlier and connects to a manager in the background.
    pub async fn start(
        config: Config,
        identity: Identity,
        executor: Arc<dyn Executor>,
    ) -> Result<Self, Error> {
        let local_directory = LocalDirectory::load(&config.dir, config.exec_root.as_deref())?;
        let directory = local_directory.current();
        let (database, stored, writer) = Database::open(&config.dir)?;
        let remotes = Remotes::load(&config.dir, &config.managers);
        executor.set_directory(directory.clone()).await;
        let worker = Worker::start(executor.clone(), database.clone(), stored).await;
        let status = Status {
            managers: remotes.peers(),
            executor: Some(Arc::downgrade(&executor)),
            ..Default::default()
        };
        let channel = watch::Sender::new(None);
        let inner = Arc::new(Inner {
            shared: Shared {
                renewal: Renewal::new(identity.clone(), channel.subscribe()),
                identity,
                own_manager: Mutex::new(config.own_manager),
                worker,
                status: watch::Sender::new(status),
                channel,
                remotes: Mutex::new(remotes),
                key_times: Default::default(),
                failed_sessions: Default::default(),
                join_addrs: config.managers,
                local_directory: Mutex::new(local_directory),
                applied_directory: directory.clone().into(),
                directory: watch::Sender::new(directory),
            },
            database,
            writer: Mutex::new(Some(writer)),
            background: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        let agent = inner.clone();
        inner.background.spawn(boxed::future(async move {
            let connected = connection::run(&agent.shared);
            agent.stop.run_until_cancelled(connected).await
        }));
        let agent = inner.clone();
        inner.background.spawn(boxed::future(async move {
            let renewed = agent.shared.renewal.run();
            agent.stop.run_until_cancelled(renewed).await
        }));
        Ok(Self(inner))
    }

    pub fn status(&self) -> watch::Receiver<Status> {
        self.0.shared.status.subscribe()
    }

    /// Returns the tunnel's directory. Until the first session, it is the stored one.
    pub fn directory(&self) -> watch::Receiver<Arc<Directory>> {
        self.0.shared.directory.subscribe()
    }

    /// Offers this node's Engine API to its own manager, and `to_others`, until the agent stops.
    pub fn offer_engine(&self, api: crate::engine_stream::Connections, to_others: bool) {
        let agent = self.0.clone();
        self.0.background.spawn(boxed::future(async move {
            let offered = engine_offer::run(&agent.shared, &api, to_others);
            agent.stop.run_until_cancelled(offered).await
        }));
    }

    /// Adds addresses (`host:2377`) where a manager may answer, until a manager names them all again.
    pub fn add_managers(&self, addrs: impl IntoIterator<Item = String>) {
        self.0.shared.remotes().add(addrs);
    }

    /// Attaches a container to a swarm network, and returns the attachment's id. Its address arrives later, as a task.
    pub async fn attach_network(
        &self,
        config: pb::NetworkAttachmentConfig,
        container_id: &str,
    ) -> Result<String, tonic::Status> {
        let request = pb::AttachNetworkRequest {
            config: Some(config),
            container_id: container_id.to_owned(),
        };
        let response = self
            .allocator()?
            .attach_network(with_deadline(request))
            .await?;
        Ok(response.into_inner().attachment_id)
    }

    pub async fn detach_network(&self, attachment_id: &str) -> Result<(), tonic::Status> {
        let request = pb::DetachNetworkRequest {
            attachment_id: attachment_id.to_owned(),
        };
        self.allocator()?
            .detach_network(with_deadline(request))
            .await?;
        Ok(())
    }

    /// Asks the leader which of these volumes services need, and which of these services exist.
    pub async fn needed_volumes(
        &self,
        asked: pb::VolumeUse,
    ) -> Result<pb::VolumeUse, tonic::Status> {
        let mut leader = DispatcherClient::new(self.channel()?);
        let mut questions = vec![pb::VolumeUse {
            services: asked.services,
            volumes: Vec::new(),
        }];
        for volumes in batches(asked.volumes, MAX_BATCH, String::len) {
            let services = Vec::new();
            questions.push(pb::VolumeUse { volumes, services });
        }
        let mut needed = pb::VolumeUse::default();
        for question in questions {
            let answer = leader.needed_volumes(with_deadline(question)).await?;
            let answer = answer.into_inner();
            needed.volumes.extend(answer.volumes);
            needed.services.extend(answer.services);
        }
        Ok(needed)
    }

    fn allocator(&self) -> Result<ResourceAllocatorClient<Channel>, tonic::Status> {
        Ok(ResourceAllocatorClient::new(self.channel()?))
    }

    fn channel(&self) -> Result<Channel, tonic::Status> {
        let channel = self.0.shared.channel.borrow().clone();
        channel.ok_or_else(|| tonic::Status::unavailable("no session with a manager"))
    }

    /// Tells the agent that a manager runs on this host now, or no longer does.
    pub fn set_own_manager(&self, manager: Option<OwnManager>) {
        *self.0.shared.own_manager() = manager;
    }

    /// Renews the certificate now, or as soon as a session is open.
    pub async fn renew_certificate(&self) -> Result<(), Error> {
        self.0.shared.renewal.renew().await
    }

    /// Ends the session. Stops and removes all tasks if the node is to `leave` the swarm; otherwise they keep running.
    pub async fn stop(self, leave: bool) {
        let inner = &self.0;
        inner.stop.cancel();
        inner.background.close();
        inner.background.wait().await;
        inner.shared.local_directory().save();
        inner.shared.channel.send_replace(None);
        let disconnect = |status: &mut Status| status.connected = false;
        inner.shared.status.send_modify(disconnect);
        inner.shared.worker.stop(leave).await;
        let writer = inner.writer.lock().take();
        if let Some(writer) = writer {
            inner.database.write(Write::Close).await;
            if let Err(error) = writer.await {
                warn!(%error, "failed to store this node's last task states");
            }
        }
    }
}
