//! This host among those that share the store: registers it, and keeps what it has written there up to date.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cnm::Controller;
use cnm::model::Scope;
use engine_types::{Error, ErrorKind, Result};
use kv::{Event, Lease, Store};
use stand_in::StandIn;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::catalog::{self, Catalog};
use crate::control_plane::StoreControlPlane;
use crate::errors;
use crate::exchange::Exchange;
use crate::hosts::Hosts;
use crate::reservations::{EndpointId, Reservations};
use crate::shared::{Config, Shared, Status};

const FLAG: &str = "--cluster-store";
/// Pause before the next attempt to register.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Says whether this host's records stay in the store when it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// They stay for the rest of their time, because its containers keep running.
    Detach,
    Remove,
}

/// This host among those that share the store, until it is stopped.
pub struct Member {
    shared: Arc<Shared>,
    stop: watch::Sender<Option<Stop>>,
    task: JoinHandle<()>,
}

impl Member {
    /// Starts in the background: the daemon also works while the store is down.
    pub async fn start(
        config: Config,
        store: Arc<dyn Store>,
        networks: Controller,
        stand_in: StandIn,
    ) -> Self {
        stand_in.relieve().await;
        let hosts = Hosts {
            store: store.clone(),
            directory: config.options.path.clone(),
        };
        let exchange = Exchange::new(hosts.clone(), config.host.clone());
        let address = config.host.address;
        let shared = Arc::new(Shared {
            reservations: Reservations::new(hosts.clone(), &config.host.id),
            hosts,
            store,
            config,
            status: watch::Sender::new(Status::Connecting),
            catalog: watch::Sender::default(),
            release_failed: Notify::new(),
            outdated: Notify::new(),
            networks: networks.clone(),
        });
        if !address.is_unspecified() {
            networks.set_vtep(Some(address)).await;
        }
        let plane = Arc::new(StoreControlPlane(shared.clone()));
        networks.set_control_plane(Scope::Global, Some(plane));
        let stop = watch::Sender::default();
        let (member, stopped) = (shared.clone(), stop.subscribe());
        let task = boxed::spawn(async move {
            let exchange = &exchange;
            let role = (!address.is_unspecified()).then_some(&member.config);
            tokio::select! {
                () = stand_in.keep_ready(&member.networks, || std::future::ready(role)) => {}
                () = member.networks.exchange_peers(exchange) => {}
                () = member.follow_catalog() => {}
                () = member.networks.follow_path_mtus(address) => {}
                () = member.register(exchange, stopped) => {}
            }
        });
        Self { shared, stop, task }
    }

    /// Stops with the daemon. This host's records stay, for the stand-in to take over.
    pub async fn shutdown(self) {
        self.end(Stop::Detach).await;
    }

    /// Stops, and tells other hosts at once.
    pub async fn leave(self) {
        self.end(Stop::Remove).await;
    }

    async fn end(self, how: Stop) {
        self.stop.send_replace(Some(how));
        let _ = self.task.await;
    }

    pub fn status(&self) -> Status {
        self.shared.status.borrow().clone()
    }
}

impl Shared {
    /// Keeps this host registered until it stops.
    async fn register(&self, exchange: &Exchange, mut stop: watch::Receiver<Option<Stop>>) {
        loop {
            let failed = match self.session(exchange, &mut stop).await {
                Ok(()) if stop.borrow().is_some() => return,
                Ok(()) => {
                    warn!(
                        "the key-value store has removed this host's records: writing them again"
                    );
                    continue;
                }
                Err(error) => Status::Failed(error),
            };
            let is_new = self.status.send_if_modified(|status| {
                let is_new = *status != failed;
                status.clone_from(&failed);
                is_new
            });
            if let (true, Status::Failed(reason)) = (is_new, failed) {
                self.networks
                    .set_waiting(FLAG, Some(reason.message.clone()));
                warn!(%reason, "cannot share networks with other hosts: trying again");
            }
            tokio::select! {
                _ = stop.wait_for(Option::is_some) => return,
                () = sleep(retry::jittered(RETRY_AFTER)) => {}
            }
        }
    }

    /// Registers this host, and keeps its records until the store has removed them or this host stops.
    async fn session(
        &self,
        exchange: &Exchange,
        stop: &mut watch::Receiver<Option<Stop>>,
    ) -> Result<()> {
        if self.config.host.address.is_unspecified() {
            return Err(Error::unavailable(
                "the interface of --cluster-advertise has no address",
            ));
        }
        let lease = self
            .store
            .lease(self.config.options.ttl)
            .await
            .map_err(errors::from_store)?;
        let stopped = loop {
            tokio::select! {
                how = async { stop.wait_for(Option::is_some).await.ok().and_then(|how| *how) } => break how,
                () = lease.expired() => break None,
                ended = self.write_records(exchange, &lease) => match ended {
                    Ok(()) => break None,
                    Err(error) if error == errors::from_store(kv::Error::LeaseExpired) => break None,
                    // Its records are still good: keep them, and the lease.
                    Err(error) if error.kind == ErrorKind::Unavailable && *self.status.borrow() == Status::Registered => {
                        sleep(retry::jittered(RETRY_AFTER)).await;
                    }
                    Err(error) => return Err(error),
                },
                // A store that was restored from a backup has the lease, but not what was written since.
                () = self.outdated.notified() => {}
            }
        };
        match stopped {
            // What an expired lease may still have moves to the next one.
            Some(Stop::Detach) | None => lease.detach(),
            Some(Stop::Remove) => lease.revoke().await,
        }
        Ok(())
    }

    /// Compares the store with what this host has, and then keeps it up to date until the lease has expired.
    async fn write_records(&self, exchange: &Exchange, lease: &Lease) -> Result<()> {
        let Config { name, host, .. } = &self.config;
        // First, so that nobody sees this host and then gives out the VNIs of its networks.
        self.restore_catalog().await?;
        self.hosts.register(name, host, lease).await?;
        let lost = self.reservations.confirm(&self.local()).await?;
        for (network, endpoint) in &lost {
            warn!(
                network,
                endpoint,
                "another host has taken the address of a container while this host was gone: restart the container"
            );
        }
        let ids = lost.iter().map(|(_, id)| id.clone());
        self.networks.set_lost_endpoints(ids.collect());
        // Containers that start now may want an address that they had before.
        let released = self.reservations.release_unused("", || self.local()).await;
        released.map_err(errors::from_store)?;
        self.networks.set_waiting(FLAG, None);
        if self.status.send_replace(Status::Registered) != Status::Registered {
            info!(name, "sharing networks with other hosts");
        }
        tokio::select! {
            () = exchange.publisher.publish(lease, &lost) => {}
            () = self.release_later() => {}
            () = self.reclaim_later(&lost), if !lost.is_empty() => {}
        }
        Ok(())
    }

    /// Writes the known networks back if the store's list is older than they are: it was wiped, or restored from a backup.
    async fn restore_catalog(&self) -> Result<()> {
        let Some((known_version, known)) = self.catalog.borrow().clone() else {
            return Ok(());
        };
        if Catalog::read(&*self.store).await?.0 >= known_version {
            return Ok(());
        }
        warn!(
            "the key-value store has gone back in time: writing back the networks that this host knows"
        );
        let restore = |catalog: &mut Catalog| {
            catalog.restore(&known);
            Ok(())
        };
        let (version, catalog) = Catalog::update(&*self.store, restore).await?;
        self.set_catalog(version, catalog, true);
        Ok(())
    }

    /// Releases what [`Shared::release`] could not.
    async fn release_later(&self) {
        loop {
            self.release_failed.notified().await;
            while self
                .reservations
                .release_unused("", || self.local())
                .await
                .is_err()
            {
                sleep(retry::jittered(RETRY_AFTER)).await;
            }
        }
    }

    /// Asks for another comparison once the address of a `lost` endpoint is free. Its holder may have stopped, or may
    /// only have had it in the backup from which the store was restored.
    async fn reclaim_later(&self, lost: &BTreeSet<EndpointId>) {
        loop {
            sleep(retry::jittered(RETRY_AFTER)).await;
            for endpoint in lost {
                if self.reservations.can_reclaim(endpoint, &self.local()).await {
                    let (network, endpoint) = endpoint;
                    info!(
                        network,
                        endpoint, "the address of a container is free again"
                    );
                    self.outdated.notify_one();
                }
            }
        }
    }

    async fn follow_catalog(&self) {
        let mut watch = self.store.watch(catalog::DIRECTORY);
        loop {
            let (entry, is_complete) = match watch.next().await {
                Event::Complete(_) if self.catalog.borrow().is_some() => {
                    let current = loop {
                        let read = async {
                            self.restore_catalog().await?;
                            self.store
                                .list(catalog::DIRECTORY)
                                .await
                                .map_err(errors::from_store)
                        };
                        match read.await {
                            Ok(mut entries) => break entries.pop(),
                            Err(_) => sleep(retry::jittered(RETRY_AFTER)).await,
                        }
                    };
                    self.outdated.notify_one();
                    (current, true)
                }
                Event::Complete(mut entries) => (entries.pop(), true),
                Event::Put(entry) => (Some(entry), false),
                Event::Deleted(_) => (None, true),
            };
            let found = match entry {
                Some(entry) => Catalog::parse(&entry.value).map(|c| (entry.version, c)),
                None => Ok((0, Catalog::default())),
            };
            let (version, catalog) = match found {
                Ok(found) => found,
                Err(reason) => {
                    warn!(%reason, "cannot read the list of networks");
                    continue;
                }
            };
            let ids: BTreeSet<_> = catalog.0.keys().cloned().collect();
            self.set_catalog(version, catalog, is_complete);
            self.networks
                .retain_shared_networks(Scope::Global, &ids)
                .await;
        }
    }
}
