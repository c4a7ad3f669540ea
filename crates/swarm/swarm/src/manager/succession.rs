//! Notices at once when the leader's process has died, and has another manager elected. Raft's own timeout takes 10 to 20 s.
//!
//! The evidence is a connection to the leader that breaks, after which its host refuses a new one. When the host is gone too, or the
//! network is cut, nothing is refused: then Raft's timeout decides, since the leader may still be alive.

use std::io::ErrorKind;
use std::time::Duration;

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raft_store::{Status, Store};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tracing::info;

use crate::ca::{Identity, MANAGER};
use crate::rpc::RPC_TIMEOUT;
use crate::tls::dial::handshake;

/// Pause between two looks at a leader that is alive.
const PAUSE: Duration = Duration::from_secs(1);
/// How long one manager may take to be elected before the next one tries.
const TURN: Duration = Duration::from_millis(200);
/// Number of times that each manager tries.
const ROUNDS: usize = 10;

pub(super) async fn run(store: Store, identity: Identity) {
    let mut status = store.status();
    loop {
        let has_other_leader =
            |status: &Status| status.leader != 0 && status.leader != status.raft_id;
        let Ok(now) = status.wait_for(has_other_leader).await.map(|s| s.clone()) else {
            return;
        };
        if let Some(leader) = now.members.get(&now.leader) {
            tokio::select! {
                () = wait_until_closed(&leader.addr, &identity) => {}
                // It has handed over. If it is stopping, it must not wait for this connection to end.
                _ = status.wait_for(|s| s.leader != 0 && s.leader != now.leader) => continue,
            }
            if refuses(&leader.addr).await {
                info!(node.id = leader.node_id, "the leader has stopped");
                succeed(&store, &now).await;
            }
        }
        sleep(PAUSE).await;
    }
}

/// Keeps an idle connection to the leader, which breaks when its process ends. It speaks HTTP/2: Docker's managers could not stop
/// while a connection has not said what it wants.
async fn wait_until_closed(addr: &str, identity: &Identity) {
    let client = identity.live.get().client.clone();
    let connected = async {
        let stream = handshake(addr, client, MANAGER).await.ok()?;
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
async fn succeed(store: &Store, before: &Status) {
    let followers = before.members.keys().filter(|id| **id != before.leader);
    let turn = followers.clone().position(|id| *id == before.raft_id);
    let mut wait = TURN * u32::try_from(turn.unwrap_or(0)).unwrap_or(0);
    let mut status = store.status();
    for _ in 0..ROUNDS {
        let replaced = status.wait_for(|s| s.leader != 0 && s.leader != before.leader);
        if timeout(wait, replaced).await.is_ok() {
            return;
        }
        store.take_over();
        wait = TURN * u32::try_from(followers.clone().count()).unwrap_or(1);
    }
}
