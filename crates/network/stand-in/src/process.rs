//! The process. Its standard input is a listening unix socket, to which the daemon connects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::Result;
use peers::{LocalEndpoints, PeerExchange};
use serde::de::DeserializeOwned;
use sidecar::{Control, FileId, file_id};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::feed::{self, Identities};
use crate::follower::{self, Brief};
use crate::orders::Orders;

/// How long the process waits for orders when it has none.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most restarts are over within this time, and other hosts wait longer.
const TAKE_OVER_AFTER: Duration = Duration::from_millis(1500);
/// How long a role may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// A role's access to this host's endpoints and networks.
pub struct Host {
    /// The endpoints to announce. The role returns when this channel is closed.
    pub endpoints: watch::Receiver<LocalEndpoints>,
    exec_root: PathBuf,
    brief: watch::Sender<Brief>,
    identities: watch::Sender<Identities>,
}

impl Host {
    /// Applies the news of the exchange to this host's networks. It never returns, because the role goes on after a failure.
    pub async fn learn_from(&self, exchange: &dyn PeerExchange) -> ! {
        let follow = async {
            if let Err(error) = follower::keep(&self.exec_root, self.brief.subscribe()).await {
                warn!(%error, "this host learns nothing of the others until a daemon starts");
            }
        };
        let serve = async {
            if let Err(error) = feed::serve(&self.exec_root, exchange, &self.identities).await {
                warn!(%error, "cannot pass on the news of other hosts");
            }
            // Unread news would hold up the role.
            while exchange.next().await.is_some() {}
        };
        tokio::join!(follow, serve);
        std::future::pending().await
    }

    /// Makes this host stop sending connections to one of its own endpoints.
    pub fn withdraw(&self, endpoint: &str) {
        withdraw(&self.brief, endpoint);
    }
}

fn withdraw(brief: &watch::Sender<Brief>, endpoint: &str) {
    brief.send_if_modified(|brief| brief.withdrawn.insert(endpoint.into()));
}

/// Runs until it has no orders, or has stood in for as long as they allow.
pub fn serve<R: DeserializeOwned>(play: impl AsyncFn(R, Host) -> Result<()>) -> Result<()> {
    rustix::thread::set_name(c"pontoon-standin")?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut control = Control::from_stdin()?;
        let mut message: Message<R> = control.next_or_closed().await?;
        while let Some(orders) = message {
            control.answer(Ok(())).await;
            message = tokio::select! {
                biased;
                next = control.next_or_closed() => next?,
                () = sleep(IDLE_TIMEOUT), if orders.is_none() => None,
            };
            if message.is_none()
                && let Some(orders) = orders
            {
                message = stand_in(&mut control, orders, &play).await?;
            }
        }
        Ok(())
    })
}

/// A daemon's orders, which may be to do nothing; `None` if there is no daemon.
type Message<R> = Option<Option<Orders<R>>>;

/// Returns the first message of the next daemon, if that comes in time.
async fn stand_in<R: DeserializeOwned>(
    control: &mut Control,
    orders: Orders<R>,
    play: impl AsyncFn(R, Host) -> Result<()>,
) -> Result<Message<R>> {
    let since = Instant::now();
    if let Ok(next) = timeout(TAKE_OVER_AFTER, control.next()).await {
        return Ok(Some(next?));
    }
    info!(grace = ?orders.grace, "the daemon is away: announcing this host's containers in its place");
    let (endpoints, announced) = watch::channel(orders.endpoints);
    let brief = watch::Sender::new(Brief {
        tunnel_keys: orders.tunnel_keys,
        withdrawn: BTreeSet::new(),
    });
    let (identities, mut new_identities) = watch::channel(Identities::new());
    let host = Host {
        identities,
        endpoints: announced,
        exec_root: orders.exec_root,
        brief: brief.clone(),
    };
    let mut playing = pin!(play(orders.role, host));
    let message = loop {
        if since.elapsed() >= orders.grace {
            warn!(
                "no daemon has rejoined the cluster within --away-grace: other hosts drop this host's containers"
            );
            break None;
        }
        let in_use = namespaces_in_use()?;
        endpoints.send_if_modified(|all| withdraw_ended(all, &orders.namespaces, &in_use, &brief));
        tokio::select! {
            next = control.next() => break Some(next?),
            ended = &mut playing => return ended.map(|()| None),
            Ok(()) = new_identities.changed() => {
                endpoints.send_modify(|all| set_identities(all, &new_identities.borrow()));
            }
            () = sleep(CHECK_EVERY) => {}
        }
    };
    drop(endpoints);
    // The next daemon does not depend on how the role has ended.
    let _ = timeout(STOP_TIMEOUT, playing).await;
    Ok(message)
}

fn set_identities(endpoints: &mut LocalEndpoints, identities: &Identities) {
    for (id, endpoint) in endpoints.networks.values_mut().flatten() {
        if let Some(identity) = identities.get(id) {
            endpoint.identity.clone_from(identity);
        }
    }
}

/// Lists the network namespaces that have a process.
fn namespaces_in_use() -> Result<BTreeSet<FileId>> {
    let processes = std::fs::read_dir("/proc")?.flatten();
    let namespaces = processes.filter_map(|process| file_id(process.path().join("ns/net")).ok());
    Ok(namespaces.collect())
}

/// Withdraws the names of containers that have ended. Returns whether there were any.
fn withdraw_ended(
    endpoints: &mut LocalEndpoints,
    namespaces: &BTreeMap<String, PathBuf>,
    in_use: &BTreeSet<FileId>,
    brief: &watch::Sender<Brief>,
) -> bool {
    let mut changed = false;
    for (id, endpoint) in endpoints.networks.values_mut().flatten() {
        let namespace = namespaces.get(id).and_then(|path| file_id(path).ok());
        if !namespace.is_some_and(|namespace| in_use.contains(&namespace)) {
            changed |= endpoint.record.take().is_some();
            withdraw(brief, id);
        }
    }
    changed
}
