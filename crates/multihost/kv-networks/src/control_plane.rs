//! The store as the control plane of this host's global networks.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use cnm::model::Scope;
use cnm::{ControlPlane, SharedNetwork};
use engine_types::network::{CreateOptions, Inspect, PeerInfo};
use engine_types::{Error, Result, id};
use ipnet::IpNet;

use crate::catalog::Catalog;
use crate::shared::{Shared, Status};

pub struct StoreControlPlane(pub Arc<Shared>);

impl StoreControlPlane {
    /// Fails while this host is not registered: the others would take its addresses.
    async fn check_registered(&self) -> Result<()> {
        let mut status = self.0.status.subscribe();
        let status = status
            .wait_for(|status| *status != Status::Connecting)
            .await;
        match status.as_deref() {
            Ok(Status::Failed(error)) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    async fn read_catalog(&self) -> Result<Catalog> {
        let (version, catalog) = Catalog::read(&*self.0.store).await?;
        self.0.set_catalog(version, catalog.clone(), false);
        Ok(catalog)
    }

    /// The networks as last seen, which is a moment ago at most unless the store is down.
    async fn known_catalog(&self) -> Result<Catalog> {
        let known = self
            .0
            .catalog
            .borrow()
            .as_ref()
            .map(|(_, catalog)| catalog.clone());
        match known {
            Some(catalog) => Ok(catalog),
            None => self.read_catalog().await,
        }
    }

    /// Fails if a host that is present has containers on the network.
    async fn check_unused(&self, network: &SharedNetwork) -> Result<()> {
        let holders = self.0.reservations.holders(&network.id).await?.into_iter();
        // After the holders, or a host that has just come would seem to be gone.
        let present = self.0.hosts.ids().await?;
        let holders = holders.filter(|holder| present.contains(&holder.host));
        let containers: Vec<_> = holders.map(|h| format!("{:.12}", h.container)).collect();
        match containers.is_empty() {
            true => Ok(()),
            false => Err(Error::forbidden(format!(
                "error while removing network: network {} has active endpoints (containers {})",
                network.name,
                containers.join(", ")
            ))),
        }
    }
}

#[async_trait]
impl ControlPlane for StoreControlPlane {
    fn is_manager(&self) -> bool {
        true
    }

    async fn list(&self) -> Result<Vec<Inspect>> {
        let catalog = self.known_catalog().await?;
        let networks = catalog.0.into_values();
        Ok(networks
            .map(|network| network.inspect(Scope::Global))
            .collect())
    }

    async fn create(&self, name: &str, options: CreateOptions) -> Result<String> {
        self.check_registered().await?;
        let id = id::random()?;
        let avoid = self.0.networks.excluded_subnets();
        let mut host_networks = self.0.networks.host_networks();
        for host in self.0.hosts.list().await?.into_values() {
            host_networks.push(host.address.into());
            host_networks.extend(host.networks);
        }
        let add = |catalog: &mut Catalog| catalog.add(&id, name, &options, avoid, &host_networks);
        let (version, catalog) = Catalog::update(&*self.0.store, add).await?;
        self.0.set_catalog(version, catalog, false);
        Ok(id)
    }

    async fn remove(&self, id: &str) -> Result<()> {
        self.check_registered().await?;
        let network = self.read_catalog().await?.find(id)?.clone();
        self.check_unused(&network).await?;
        let remove = |catalog: &mut Catalog| {
            catalog.0.remove(id);
            Ok(())
        };
        let (version, catalog) = Catalog::update(&*self.0.store, remove).await?;
        // A container that was joining meanwhile either is seen now, or sees that the network is gone.
        if let Err(error) = self.check_unused(&network).await {
            let restore = |catalog: &mut Catalog| {
                catalog.0.insert(id.to_owned(), network.clone());
                Ok(())
            };
            Catalog::update(&*self.0.store, restore).await?;
            return Err(error);
        }
        self.0.set_catalog(version, catalog, false);
        self.0.reservations.clear(id).await
    }

    /// Two requests to the store: one reserves the address, one makes sure that the network is still there.
    async fn attach(
        &self,
        network: &str,
        container_id: &str,
        addresses: Vec<String>,
    ) -> Result<(SharedNetwork, Vec<IpNet>)> {
        // This host keeps trying to register, so containers that start at boot keep trying too.
        let registered = self.check_registered().await;
        registered.map_err(|error| Error::unavailable(error.message))?;
        let parse = |text: &String| text.parse::<IpAddr>().map_err(Error::invalid);
        let wanted = addresses.iter().map(parse).collect::<Result<Vec<_>>>()?;
        let mut catalog = self.known_catalog().await?;
        if catalog.find(network).is_err() {
            catalog = self.read_catalog().await?;
        }
        loop {
            let found = catalog.find(network)?;
            let reserved = self
                .0
                .reservations
                .reserve(found, container_id, &wanted, &self.0.local())
                .await;
            let current = match &reserved {
                Ok(_) => self.read_catalog().await,
                Err(error) => Err(error.clone()),
            };
            match (current, reserved) {
                (Ok(current), Ok(addresses)) if current.0.contains_key(&found.id) => {
                    return Ok((found.clone(), addresses));
                }
                (current, _) => {
                    self.0.release(&found.id, container_id).await;
                    catalog = current?;
                }
            }
        }
    }

    async fn detach(&self, network_id: &str, container_id: &str) -> Result<()> {
        self.0.release(network_id, container_id).await;
        Ok(())
    }

    async fn peers(&self, network_id: &str) -> Vec<PeerInfo> {
        let holders = self.0.reservations.holders(network_id).await;
        let holders = holders.unwrap_or_default();
        let hosts = self.0.hosts.list().await.unwrap_or_default().into_iter();
        let on_it = hosts.filter(|(_, host)| holders.iter().any(|holder| holder.host == host.id));
        let peers = on_it.map(|(name, host)| PeerInfo {
            name,
            ip: host.address.into(),
        });
        peers.collect()
    }

    fn excludes_swarm(&self) -> Option<&'static str> {
        Some(
            "--cluster-store and --cluster-advertise daemon configurations are incompatible with swarm mode",
        )
    }
}
