//! Notices at once when the leader's process has died, and has another manager elected. Raft's own timeout takes 10 to 20 s.
//!
//! The evidence is a connection to the leader that breaks, after which its host refuses a new one. When the host is gone too, or the
//! network is cut, nothing is refused: then Raft's timeout decides, since the leader may still be alive.

use std::io::ErrorKind;
use std::time::Duration;

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raft_store::{Status, Store};
use retry::Backoff;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tracing::info;

use crate::ca::{Identity, MANAGER};
use crate::rpc::RPC_TIMEOUT;
use crate::tls::dial::{Route, connect_tcp, handshake};

/// Pauses between the probes of a leader. A dying process closes its sockets one by one, so its
/// port may accept the first probe.
const PROBES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long one manager may take to be elected before the next one tries.
const TURN: Duration = Duration::from_millis(200);
/// A turn is longer by these round trips: TCP and TLS in each direction, the vote, the winner's
/// first message, and two for a lost packet.
const ROUND_TRIPS: u32 = 8;
/// A refusal that takes longer was delayed by a lost packet or a busy host, not by distance.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(300);
/// Number of times that each manager tries.
const ROUNDS: usize = 6;

pub(super) async fn run(store: Store, identity: Identity) {
    let mut status = store.status();
    loop {
        let has_other_leader =
            |status: &Status| status.leader != 0 && status.leader != status.raft_id;
        let Ok(watched) = status.wait_for(has_other_leader).await.map(|s| s.clone()) else {
            return;
        };
        let round_trip = tokio::select! {
            biased;
            // A leader that has handed over and is stopping must not wait for the connection to end.
            // Keep probing during an election: this manager may be the only one that can win.
            changed = status.wait_for(|s| s.leader != 0 && *s != watched) => match changed {
                Ok(_) => continue,
                Err(_) => return,
            },
            round_trip = wait_until_stopped(&watched, &identity) => round_trip,
        };
        let turn = TURN + ROUND_TRIPS * round_trip.min(MAX_ROUND_TRIP);
        succeed(&store, &watched, turn).await;
    }
}

/// Waits until the leader's host refuses a connection, and returns how long the refusal took.
async fn wait_until_stopped(status: &Status, identity: &Identity) -> Duration {
    let Some(leader) = status.members.get(&status.leader) else {
        return std::future::pending().await;
    };
    let mut probes = PROBES;
    loop {
        let began = Instant::now();
        wait_until_closed(&leader.addr, identity).await;
        if began.elapsed() > RPC_TIMEOUT {
            // The connection has lasted, so this is a new failure.
            probes.reset();
        }
        let asked = Instant::now();
        if refuses(&leader.addr).await {
            let round_trip = asked.elapsed();
            info!(node.id = leader.node_id, "the leader has stopped");
            return round_trip;
        }
        sleep(probes.pause()).await;
    }
}

/// Keeps an idle connection to the leader, which breaks when its process ends. It speaks HTTP/2: Docker's managers could not stop
/// while a connection has not said what it wants.
async fn wait_until_closed(addr: &str, identity: &Identity) {
    let client = identity.live.get().client.clone();
    let connected = async {
        let tcp = connect_tcp(Route::to(addr)).await.ok()?;
        let stream = handshake(tcp, client, MANAGER).await.ok()?;
        let http = http2::Builder::new(TokioExecutor::new());
        http.handshake::<_, Body>(TokioIo::new(stream)).await.ok()
    };
    if let Ok(Some((_requests, connection))) = timeout(RPC_TIMEOUT, connected).await {
        // However it ends.
        let _ = connection.await;
    }
}

async fn refuses(addr: &str) -> bool {
    let connected = timeout(RPC_TIMEOUT, TcpStream::connect(addr)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// Starts elections until there is another leader. The managers take turns, ordered by id, so that they do not split the votes.
async fn succeed(store: &Store, before: &Status, turn: Duration) {
    let followers = before.members.keys().filter(|id| **id != before.leader);
    let place = followers.clone().position(|id| *id == before.raft_id);
    let mut wait = turn * u32::try_from(place.unwrap_or(0)).unwrap_or(0);
    // Managers notice the death at different times, so their turns may still coincide. Jitter separates them.
    let round = turn * u32::try_from(followers.count().max(1)).unwrap_or(1);
    let mut rounds = Backoff::new(round, 2 * round);
    for _ in 0..ROUNDS {
        // A winner waits for its next turn, too. A late candidate may depose it, and that
        // candidate cannot win without the winner's first entry.
        sleep(wait).await;
        let now = store.status().borrow().clone();
        // The old leader may have started again, and won.
        let is_new = now.leader != before.leader || (!now.is_external && now.term > before.term);
        if now.leader != 0 && is_new {
            return;
        }
        store.take_over(before.leader);
        wait = rounds.pause();
    }
}
