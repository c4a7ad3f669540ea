//! The store, the host and the networks, which all parts of a membership use.

use std::sync::Arc;

use cnm::Controller;
use engine_types::Error;
use kv::Store;
use peers::LocalEndpoints;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use crate::catalog::Catalog;
use crate::config::Options;
use crate::hosts::{Host, Hosts};
use crate::reservations::Reservations;

/// The settings of a member, and of the process that stands in for it.
#[derive(Serialize, Deserialize)]
pub struct Config {
    pub location: kv::Location,
    /// The host's name, which no other host may have.
    pub name: String,
    pub host: Host,
    pub options: Options,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Status {
    Connecting,
    Registered,
    Failed(Error),
}

pub struct Shared {
    pub store: Arc<dyn Store>,
    pub hosts: Hosts,
    pub config: Config,
    pub reservations: Reservations,
    pub status: watch::Sender<Status>,
    /// The networks as last seen, and their version.
    pub catalog: watch::Sender<Option<(u64, Catalog)>>,
    /// Notified when unused addresses could not be released: the store did not answer.
    pub release_failed: Notify,
    /// Notified when this host has to compare its records with the store again: the connection was interrupted and is
    /// back, or an address that it had lost is free.
    pub outdated: Notify,
    pub networks: Controller,
}

impl Shared {
    /// This host's endpoints.
    pub fn local(&self) -> Arc<LocalEndpoints> {
        self.networks.local_endpoints().borrow().clone()
    }

    /// Releases the addresses of a container that has left the network, now or as soon as the store answers.
    pub async fn release(&self, network: &str, container: &str) {
        self.reservations.forget(network, container);
        let released = self.reservations.release_unused(network, || self.local());
        if released.await.is_err() {
            self.release_failed.notify_one();
        }
    }

    /// Remembers the networks, unless a newer list is known. After a `restart` of the store, versions may begin anew.
    pub fn set_catalog(&self, version: u64, catalog: Catalog, restart: bool) {
        self.catalog.send_if_modified(|known| {
            let is_newer = known.as_ref().is_none_or(|(known, _)| *known < version);
            if is_newer || restart {
                *known = Some((version, catalog));
            }
            is_newer || restart
        });
    }
}
