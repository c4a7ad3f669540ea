//! Keeps a session open with one of the managers.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use retry::Backoff;
use tokio::net::TcpStream;
use tonic::{Code, Status};
use tracing::{debug, info, warn};

use super::session;
use super::shared::Shared;
use crate::ca::{Error, request};
use crate::rpc::status_text;
use crate::tls::dial::{Route, race};

const SHORT_PAUSE: Duration = Duration::from_millis(100);
const RETRY: Backoff = Backoff::new(SHORT_PAUSE, Duration::from_secs(8));
/// With the tunnel, pauses stay short for a while after a session: a router that gets a new address
/// is away for seconds, and the node has to be back before the leader replaces its tasks.
const HURRY_TIME: Duration = Duration::from_secs(30);
const HURRY_PAUSE: Duration = Duration::from_secs(1);
/// The network may not be up yet after a boot, or an election may be under way.
const ALONE_AFTER: Duration = Duration::from_secs(10);

pub(super) async fn run(agent: &Shared) {
    let mut backoff = RETRY;
    let mut session_id = String::new();
    // Number of managers to try before the next long pause.
    let mut left = 0_usize;
    // The heartbeats that the leader had counted for this node when it last refused this host as a clone.
    let mut heartbeats_of_original = None;
    let mut last_session = Instant::now();
    loop {
        if agent.has_tunnel() {
            agent.remotes().add(agent.join_addrs.iter().cloned());
            add_other_addresses(agent);
        }
        let Some(mut addr) = agent.remotes().select(rand::random_range(0.0..1.0)) else {
            agent.disconnected("no manager is known".into());
            return;
        };
        let mut registered = false;
        let ended = if agent.identity.has_expired() {
            replace_certificate(agent, &addr).await
        } else {
            match connect(agent, &mut addr).await {
                Ok(tcp) => session::run(agent, &addr, tcp, &mut session_id, &mut registered).await,
                Err(status) => status,
            }
        };
        if registered {
            last_session = Instant::now();
        }
        if ended.code() == Code::Ok {
            debug!(reason = ended.message(), "opening the session again");
            continue;
        }
        if registered {
            if !session::sessions_fail(agent) {
                backoff.reset();
            }
            left = 0;
            heartbeats_of_original = None;
        } else if ended.code() == Code::AlreadyExists {
            agent.worker.executor().session_failed(true).await;
            let heartbeats = ended.details().try_into().map_or(0, u64::from_be_bytes);
            if heartbeats_of_original
                .replace(heartbeats)
                .is_some_and(|former| heartbeats > former)
            {
                // Otherwise this host would take the original's place at its next outage.
                warn!(
                    reason = ended.message(),
                    "this host is a clone: it stays out of the swarm until its daemon restarts"
                );
                return agent.disconnected(status_text(&ended));
            }
        } else if last_session.elapsed() > ALONE_AFTER {
            agent.worker.executor().session_failed(false).await;
        }
        let (all_failed, managers) = {
            let mut remotes = agent.remotes();
            remotes.observe(&addr, false);
            (remotes.all_failed(), remotes.peers().len())
        };
        // Try one manager after the other in quick succession: the next one may be the leader.
        let mut pause = SHORT_PAUSE;
        if all_failed && left == 0 {
            left = managers;
            pause = backoff.exact_pause();
        }
        // A node that has rebooted with another address is refused as a clone for some seconds.
        let is_hurried = agent.has_tunnel() || ended.code() == Code::AlreadyExists;
        if is_hurried && last_session.elapsed() < HURRY_TIME {
            pause = pause.min(HURRY_PAUSE);
        }
        info!(
            manager = addr,
            status = status_text(&ended),
            ?pause,
            "session with the manager ended"
        );
        agent.disconnected(status_text(&ended));
        left = left.saturating_sub(1);
        // All agents lose their sessions at once, so they spread over the whole pause.
        tokio::time::sleep(pause.mul_f64(rand::random_range(0.0..1.0))).await;
    }
}

/// Adds the addresses that managers have besides the advertised ones, which may be private.
fn add_other_addresses(agent: &Shared) {
    let directory = agent.directory.borrow().clone();
    let mut remotes = agent.remotes();
    for manager in remotes.peers() {
        if let Some(member) = directory.members.get(&manager.node_id)
            && let Ok(advertised) = manager.addr.parse::<SocketAddr>()
        {
            remotes.add_spares(
                member
                    .endpoints
                    .iter()
                    .map(|ip| SocketAddr::new(*ip, advertised.port()).to_string()),
            );
        }
    }
}

/// Connects to the `chosen` manager. With the tunnel, a node need not reach every manager: it tries
/// the others as well, and `chosen` becomes the one that answers.
async fn connect(agent: &Shared, chosen: &mut String) -> Result<TcpStream, Status> {
    let mut addrs = vec![chosen.clone()];
    if agent.has_tunnel() {
        addrs.extend(agent.remotes().others(chosen));
    }
    let routes = addrs
        .iter()
        .map(|addr| Route::to(&agent.dial_address(addr)))
        .collect();
    let (index, tcp) = race(routes).await?;
    for silent in &addrs[..index] {
        agent.remotes().observe(silent, false);
    }
    *chosen = addrs.swap_remove(index);
    Ok(tcp)
}

/// A node that was switched off for long has an expired certificate, with which no manager opens a session.
async fn replace_certificate(agent: &Shared, addr: &str) -> Status {
    match request::replace_expired(&agent.identity, &agent.dial_address(addr)).await {
        Ok(()) => Status::ok("the node has a new certificate"),
        Err(Error::Rpc(status)) => status,
        Err(error) => Status::failed_precondition(error.to_string()),
    }
}
