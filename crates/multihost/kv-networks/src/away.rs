//! Keeps this host's records in the store while its daemon is away.

use std::mem::DropGuard;
use std::time::Duration;

use engine_types::Result;
use kv::Lease;
use peers::{LocalEndpoints, PeerExchange as _};
use retry::Backoff;
use tokio::time::sleep;
use tracing::warn;

use crate::errors;
use crate::exchange::Exchange;
use crate::hosts::Hosts;
use crate::publisher::Publisher;
use crate::reservations::Reservations;
use crate::shared::Config;

const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(3));

/// Moves the host's records to a new lease, and renews that until the channel of its endpoints is closed. The
/// records then stay for the rest of its time, so that the next daemon can take them over.
pub async fn stand_in(config: Config, host: stand_in::Host) -> kv::Result<()> {
    let store = kv::open(&config.location, &config.options.store)?;
    let hosts = Hosts {
        store,
        directory: config.options.path.clone(),
    };
    let exchange = Exchange::new(hosts.clone(), config.host.clone());
    let publisher = &exchange.publisher;
    let mut endpoints = host.endpoints.clone();
    // Endpoints lose their names meanwhile, but keep their addresses.
    let local = endpoints.borrow_and_update().clone();
    exchange.announce(&local).await;
    let follow = async {
        while endpoints.changed().await.is_ok() {
            publisher.set_endpoints(&endpoints.borrow_and_update());
        }
    };
    let keep = async {
        let mut backoff = RETRY;
        loop {
            match session(&config, &hosts, publisher, &local).await {
                Ok(()) => backoff.reset(),
                Err(error) => warn!(%error, "cannot keep this host's records: trying again"),
            }
            sleep(backoff.pause()).await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = keep => {}
        never = host.learn_from(&exchange) => never,
    }
    Ok(())
}

/// Keeps the records under one lease, until that has expired.
async fn session(
    config: &Config,
    hosts: &Hosts,
    publisher: &Publisher,
    local: &LocalEndpoints,
) -> Result<()> {
    let lease = hosts.store.lease(config.options.ttl).await;
    // The keys stay in the store, however the session ends.
    let lease = DropGuard::new(lease.map_err(errors::from_store)?, Lease::detach);
    hosts.register(&config.name, &config.host, &lease).await?;
    let reservations = Reservations::new(hosts.clone(), &config.host.id);
    let lost = reservations.confirm(local).await?;
    tokio::select! {
        () = publisher.publish(&lease, &lost) => {}
        () = lease.expired() => {}
    }
    Ok(())
}
