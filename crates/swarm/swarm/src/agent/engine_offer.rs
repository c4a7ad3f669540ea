//! Keeps a connection for the Engine API open to each of the current managers, and to nobody else.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use retry::Backoff;
use swarm_wire::pb;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use super::shared::{Shared, Status};
use crate::engine_stream::{Connections, offer};

const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
/// How often to look whether a manager of Docker has moved to Pontoon.
const UPGRADE_INTERVAL: Duration = Duration::from_secs(30);

pub(super) async fn run(agent: &Shared, api: &Connections, to_others: bool) {
    let mut status = agent.status.subscribe();
    let mut current = BTreeMap::<_, DropGuard>::new();
    let mut offers = FuturesUnordered::new();
    let mut public_addr = None;
    loop {
        let mut former = std::mem::take(&mut current);
        let Status {
            mut managers, node, ..
        } = status.borrow_and_update().clone();
        let seen = node
            .as_ref()
            .and_then(|node| Some(node.status.as_ref()?.addr.clone()));
        if public_addr.is_some() && public_addr != seen && agent.has_tunnel() {
            // The connections from the former address are dead, and would take long to time out.
            former.clear();
        }
        public_addr = seen;
        // Until the first session, the list may name a manager that was removed long ago.
        if !to_others || node.is_none() {
            managers.retain(|manager| manager.node_id == agent.identity.node_id);
        }
        for manager in managers {
            let key = (manager.node_id.clone(), manager.addr.clone());
            let guard = former.remove(&key).unwrap_or_else(|| {
                let stop = CancellationToken::new();
                let offer = keep_offering(agent, manager, api);
                offers.push(stop.clone().run_until_cancelled_owned(offer));
                stop.drop_guard()
            });
            current.insert(key, guard);
        }
        drop(former);
        tokio::select! {
            _ = status.changed() => {}
            Some(_) = offers.next() => {}
        }
    }
}

async fn keep_offering(agent: &Shared, manager: pb::Peer, api: &Connections) {
    let mut backoff = RETRY;
    loop {
        let mut status = agent.status.subscribe();
        // The executor takes locks to make a socket, so the watch must not stay borrowed.
        let current = status.borrow().clone();
        let mut routes = current.routes_to(&manager);
        for route in &mut routes {
            route.addr = agent.dial_address(&route.addr);
        }
        let ended = offer(&agent.identity, &manager.node_id, routes, api).await;
        debug!(
            manager = manager.addr,
            ?ended,
            "the connection for the Engine API ended"
        );
        if ended.is_ok() {
            backoff.reset();
        }
        let pause = match ended {
            Err(error) if error.kind() == ErrorKind::Unsupported => UPGRADE_INTERVAL,
            _ => backoff.pause(),
        };
        // A new session often means that the manager is back.
        let _ = tokio::time::timeout(pause, status.changed()).await;
    }
}
