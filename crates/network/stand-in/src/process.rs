//! The process. Its standard input is a listening unix socket, to which the daemon connects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::Result;
use peers::LocalEndpoints;
use serde::de::DeserializeOwned;
use sidecar::{Control, FileId, file_id};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::orders::Orders;

/// How long the process waits for orders when it has none.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most restarts are over within this time, and other hosts wait longer.
const TAKE_OVER_AFTER: Duration = Duration::from_millis(1500);
/// How long a role may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Runs until it has no orders, or has stood in for as long as they allow.
///
/// `play` announces the endpoints, and returns when their channel is closed.
pub fn serve<R: DeserializeOwned>(
    play: impl AsyncFn(R, watch::Receiver<LocalEndpoints>) -> Result<()>,
) -> Result<()> {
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
    play: impl AsyncFn(R, watch::Receiver<LocalEndpoints>) -> Result<()>,
) -> Result<Message<R>> {
    let since = Instant::now();
    if let Ok(next) = timeout(TAKE_OVER_AFTER, control.next()).await {
        return Ok(Some(next?));
    }
    info!(grace = ?orders.grace, "the daemon is away: announcing this host's containers in its place");
    let (endpoints, announced) = watch::channel(orders.endpoints);
    let mut playing = pin!(play(orders.role, announced));
    let message = loop {
        if since.elapsed() >= orders.grace {
            warn!(
                "no daemon has rejoined the cluster within --away-grace: other hosts drop this host's containers"
            );
            break None;
        }
        let in_use = namespaces_in_use()?;
        endpoints.send_if_modified(|all| withdraw_ended(all, &orders.namespaces, &in_use));
        tokio::select! {
            next = control.next() => break Some(next?),
            ended = &mut playing => return ended.map(|()| None),
            () = sleep(CHECK_EVERY) => {}
        }
    };
    drop(endpoints);
    // The next daemon does not depend on how the role has ended.
    let _ = timeout(STOP_TIMEOUT, playing).await;
    Ok(message)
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
) -> bool {
    let mut changed = false;
    for (id, endpoint) in endpoints.networks.values_mut().flatten() {
        let namespace = namespaces.get(id).and_then(|path| file_id(path).ok());
        if !namespace.is_some_and(|namespace| in_use.contains(&namespace)) {
            changed |= endpoint.record.take().is_some();
        }
    }
    changed
}
