//! Fetches an image from whichever manager offers it first, and goes on with another one if the
//! transfer breaks. A manager also asks the workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use engine::toolkit::{ImageStore, Offer, Received};
use engine_types::{Error, ErrorKind, Result};
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::{BoxStream, FuturesUnordered};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use retry::Backoff;
use swarm::agent;
use swarm::ca::Identity;
use swarm::images::Client;
use tokio::sync::{SetOnce, watch};
use tonic::{Code, Status};
use tracing::{info, warn};

const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How long to wait for a manager that does not answer, and may have the image.
const WAIT_FOR_ANSWER: Duration = Duration::from_secs(20);
/// How long to go on if all known managers lack the image: another one may just have joined.
const WAIT_FOR_MANAGER: Duration = Duration::from_secs(2);
/// How often a transfer may break.
const ATTEMPTS: usize = 5;

/// The other nodes, as a manager reaches them. On a worker, none has an image.
#[async_trait]
pub trait Workers: Send + Sync {
    /// Returns the id of a node that has the image.
    async fn find_image(&self, id: &str, except: &BTreeSet<String>) -> Option<(String, Offer)>;
    fn layer_from(
        &self,
        node_id: &str,
        id: &str,
        diff_id: &str,
    ) -> BoxStream<'static, Result<Bytes>>;
}

pub struct Fetcher {
    store: ImageStore,
    identity: Identity,
    /// Names the managers. The agent resumes its tasks before this is set.
    agent: SetOnce<(watch::Receiver<agent::Status>, Arc<dyn Workers>)>,
    transfers: Mutex<BTreeMap<String, Weak<Transfer>>>,
}

/// An image on its way, shared by all who need it. It ends when the last of them drops it.
pub struct Transfer {
    done: Shared<BoxFuture<'static, Result<()>>>,
    received: Arc<Received>,
}

impl Transfer {
    /// Fails with `NotFound` if no manager has offered the image.
    pub async fn wait(&self) -> Result<()> {
        self.done.clone().await
    }

    /// Returns a text that fits into a column of `docker service ps`.
    pub fn progress(&self) -> String {
        let bytes = self.received.bytes.load(Ordering::Relaxed) / 1_000_000;
        match self
            .received
            .total
            .load(Ordering::Relaxed)
            .div_ceil(1_000_000)
        {
            0 => "asking managers for the image".to_owned(),
            total => format!("receiving image: {bytes}/{total} MB"),
        }
    }
}

/// A node that has the image.
struct Sender {
    /// A manager's address, or a worker's id.
    addr: String,
    way: Way,
    offer: Offer,
}

enum Way {
    ManagerPort(Client),
    EngineStream(Arc<dyn Workers>),
}

impl Fetcher {
    pub fn new(store: ImageStore, identity: Identity) -> Self {
        Self {
            store,
            identity,
            agent: SetOnce::new(),
            transfers: Mutex::default(),
        }
    }

    pub fn set_agent(&self, agent: &agent::Agent, workers: Arc<dyn Workers>) {
        // A member has one agent.
        let _ = self.agent.set((agent.status(), workers));
    }

    pub fn has(&self, name: &str) -> bool {
        self.store.find(name).is_ok()
    }

    /// Starts a transfer, or joins the one that is running.
    pub fn fetch(self: &Arc<Self>, id: &str) -> Arc<Transfer> {
        let mut transfers = self.transfers.lock();
        transfers.retain(|_, transfer| transfer.strong_count() > 0);
        if let Some(running) = transfers.get(id).and_then(Weak::upgrade)
            && running.done.peek().is_none()
        {
            return running;
        }
        let received = Arc::<Received>::default();
        let done = self
            .clone()
            .run(id.to_owned(), received.clone())
            .boxed()
            .shared();
        let transfer = Arc::new(Transfer { done, received });
        transfers.insert(id.to_owned(), Arc::downgrade(&transfer));
        transfer
    }

    async fn run(self: Arc<Self>, id: String, received: Arc<Received>) -> Result<()> {
        if self.has(&id) {
            return Ok(());
        }
        // The layers of one attempt stay for the next.
        let _layers = self.store.keep_layers().await;
        let mut failed = BTreeSet::new();
        let mut sender = self.find_sender(&id, &mut failed).await?;
        let mut attempt = 1;
        loop {
            let manager = sender.addr;
            let open = |diff_id: &str| match &sender.way {
                Way::ManagerPort(client) => client
                    .layer(&id, diff_id)
                    .map_err(|status| Error::system(status.message()))
                    .boxed(),
                Way::EngineStream(workers) => workers.layer_from(&manager, &id, diff_id),
            };
            let Err(error) = self
                .store
                .receive(&id, sender.offer, &open, &received)
                .await
            else {
                let bytes = received.total.load(Ordering::Relaxed);
                info!(image = id, manager, bytes, "received an image");
                return Ok(());
            };
            warn!(image = id, manager, %error, "failed to receive an image");
            let error = Error::system(format!(
                "failed to receive the image from {manager}: {error}"
            ));
            if attempt == ATTEMPTS {
                return Err(error);
            }
            attempt += 1;
            failed.insert(manager);
            sender = self.find_sender(&id, &mut failed).await.or(Err(error))?;
        }
    }

    /// Chooses a manager that has `failed` before only if no other one has the image.
    async fn find_sender(&self, id: &str, failed: &mut BTreeSet<String>) -> Result<Sender> {
        let start = Instant::now();
        let mut backoff = RETRY;
        loop {
            let error = match self.ask_all(id, failed).await {
                Ok(sender) => return Ok(sender),
                Err(error) => error,
            };
            let limit = match error.kind {
                ErrorKind::NotFound => WAIT_FOR_MANAGER,
                _ => WAIT_FOR_ANSWER,
            };
            if failed.is_empty() && start.elapsed() > limit {
                return Err(Error::not_found(error));
            }
            failed.clear();
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    async fn ask_all(&self, id: &str, except: &BTreeSet<String>) -> Result<Sender> {
        let (status, workers) = self.agent.wait().await;
        let status = status.borrow().clone();
        let mut answers = FuturesUnordered::new();
        for manager in &status.managers {
            if manager.node_id != self.identity.node_id && !except.contains(&manager.addr) {
                answers.push(self.ask(manager.addr.clone(), status.routes_to(manager), id));
            }
        }
        let mut error = Error::not_found(format!("no manager has {id}"));
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(sender) => return Ok(sender),
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => {
                    error = Error::unavailable(format!(
                        "no manager sends {id}: {:.300}",
                        status.message()
                    ));
                }
            }
        }
        if let Some((addr, offer)) = workers.find_image(id, except).await {
            let way = Way::EngineStream(workers.clone());
            return Ok(Sender { addr, way, offer });
        }
        Err(error)
    }

    async fn ask(
        &self,
        addr: String,
        routes: Vec<agent::Route>,
        id: &str,
    ) -> Result<Sender, Status> {
        let client = Client::connect(&self.identity, &addr, routes).await?;
        let offer = serde_json::from_slice(&client.describe(id).await?);
        let offer = offer.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Sender {
            addr,
            way: Way::ManagerPort(client),
            offer,
        })
    }
}
