//! `pontoon attach` and `detach`: interfaces of a container beside those of its networks. The container has them again after each start.

use cnm::AttachRequest;
use cnm::model::AttachedInterface;
use engine_types::{Error, Result, pontoon};

use crate::engine::Engine;
use crate::model::record::NetworkMode;
use crate::state::container::Container;

impl Engine {
    /// Connects a container to a bridge or interface of the host.
    pub async fn attach_interface(
        &self,
        container: &str,
        request: AttachRequest,
    ) -> Result<pontoon::AttachedInterface> {
        let container = self.inner.containers.find(container)?;
        let _lock = container.lock_lifecycle().await?;
        let record = container.record();
        if let NetworkMode::Host | NetworkMode::Container(_) = record.network_mode() {
            return Err(Error::invalid(format!(
                "container {} shares the network namespace of another container or of the host",
                record.name
            )));
        }
        self.inner
            .networks
            .check_policy(&record.own_labels(), false, [].iter())?;
        let mut interfaces = record.interfaces;
        let networks = &self.inner.networks;
        let planned =
            networks.plan_interface(&container.id, request, &interfaces, record.networks.len());
        let new = planned.await?;
        let shown = for_api(&new);
        interfaces.push(new);
        self.set_interfaces(&container, interfaces).await?;
        Ok(shown)
    }

    /// Removes an interface that [`Self::attach_interface`] has put into a container. `interface` is its name in the container, or
    /// the host's bridge or interface that it leads to.
    pub async fn detach_interface(&self, container: &str, interface: &str) -> Result<()> {
        let container = self.inner.containers.find(container)?;
        let _lock = container.lock_lifecycle().await?;
        let mut interfaces = container.with(|record| record.interfaces.clone());
        let mut found = interfaces.iter().position(|i| i.name == interface);
        if found.is_none() {
            let mut leading =
                (0..interfaces.len()).filter(|at| interfaces[*at].to.name() == interface);
            found = leading.next();
            if leading.next().is_some() {
                return Err(Error::invalid(format!(
                    "several interfaces of the container lead to {interface}: give the name in the container"
                )));
            }
        }
        let Some(at) = found else {
            return Err(Error::not_found(format!(
                "{interface} was not attached to container {}",
                container.with(|record| record.name.clone())
            )));
        };
        interfaces.remove(at);
        self.set_interfaces(&container, interfaces).await
    }

    async fn set_interfaces(
        &self,
        container: &Container,
        interfaces: Vec<AttachedInterface>,
    ) -> Result<()> {
        if container.with(|record| record.state.running) {
            let networks = &self.inner.networks;
            networks
                .set_interfaces(&container.id, interfaces.clone())
                .await?;
        }
        container.change(|record| record.interfaces = interfaces);
        self.inner.save(container)?.await
    }
}

/// The interface as `docker inspect` shows it.
pub(super) fn for_api(interface: &AttachedInterface) -> pontoon::AttachedInterface {
    pontoon::AttachedInterface {
        name: interface.name.clone(),
        host_interface: interface.to.name().to_owned(),
        address: interface.address.to_string(),
        gateway: interface
            .gateway
            .map_or_else(String::new, |ip| ip.to_string()),
        mac_address: interface.mac.to_string(),
    }
}
