//! `docker network connect` and `disconnect`, for containers that run or not.

use cnm::ConnectRequest;
use engine_types::id::is_hex;
use engine_types::network::{ConnectOptions, DisconnectOptions};
use engine_types::reference::is_exact;
use engine_types::{Error, Result};

use super::reference::explain;
use crate::engine::Engine;
use crate::model::record::{NetworkMode, Record};

impl Engine {
    /// Translates the id of a network to its name. A prefix of an id is returned as it is: it may be the name of a swarm network
    /// that only the managers know.
    pub(crate) async fn network_name(&self, name_or_id: &str) -> String {
        let networks = &self.inner.networks;
        let known = match is_hex(name_or_id) {
            true => networks.inspect(name_or_id, false, "").await.ok(),
            false => None,
        };
        let known = known.filter(|network| is_exact(name_or_id, &network.id, &network.name));
        known.map_or_else(|| name_or_id.to_owned(), |network| network.name)
    }

    pub async fn network_connect(&self, network: &str, request: ConnectOptions) -> Result<()> {
        self.inner.await_disk().await;
        let container = self.inner.containers.find(&request.container)?;
        let _lock = container.lock_lifecycle().await?;
        let info = self.inner.networks.inspect(network, false, "").await;
        // This node does not know an attachable swarm network before its first use. So a text that is the prefix of a known id
        // may be the name of such a network.
        let exact = info.as_ref().ok();
        let exact = exact.filter(|info| is_exact(network, &info.id, &info.name));
        let name = exact.map_or(network, |info| &info.name).to_owned();
        let record = container.record();
        check_connect(&record, &name)?;
        let is_same = |r: &ConnectRequest| {
            r.network == name || exact.is_some_and(|info| info.id == r.network)
        };
        let key = record
            .networks
            .iter()
            .find(|(_, r)| is_same(r))
            .map(|(key, _)| key);
        let connected = key.is_some();
        // A network that was removed gives way to a new one of its name.
        let former = record.networks.get(&name).filter(|_| !connected);
        if let Some(former) = former
            && let Ok(other) = self
                .inner
                .networks
                .inspect(&former.network, false, "")
                .await
        {
            return Err(Error::conflict(format!(
                "{} knows the network {} as {name}: disconnect it from that one first",
                record.name, other.name
            )));
        }
        let is_swarm = exact.is_some_and(|info| info.scope == "swarm");
        if connected && is_swarm && record.state.running {
            return Err(Error::conflict(format!(
                "{} is already attached to network {name}",
                record.name
            )));
        }
        if connected && record.state.running {
            return Err(Error::forbidden(format!(
                "endpoint with name {} already exists in network {name}",
                record.name
            )));
        }
        if connected && !is_swarm {
            // The container keeps its first settings. As in Docker, only settings for swarm networks are replaced.
            return Ok(());
        }
        let mut settings = request.endpoint_config.unwrap_or_default();
        if settings.mac_address.is_empty()
            && self.network_name(&record.host_config.network_mode).await == name
        {
            // Some clients disconnect a container from its first network and reconnect it with more aliases. It shall keep the
            // container-wide MAC address.
            settings.mac_address.clone_from(&record.config.mac_address);
        }
        let request = ConnectRequest {
            network: self.inner.first_reference(network, &name).await,
            settings,
            ..ConnectRequest::default()
        };
        let networks = &self.inner.networks;
        networks.check_settings(&name, &request.settings)?;
        let id = if record.state.running {
            let joined = self.inner.connect(&container.id, request.clone()).await;
            let id = joined.map_err(|e| explain(e, &record.name, &name, &request.network))?;
            self.announce_names(&container).await;
            id
        } else {
            // A worker does not know the new network if it is a swarm's.
            if former.is_none() {
                info?;
            }
            request.network.clone()
        };
        let key = key.unwrap_or(&name);
        container.change(|record| {
            record.networks.insert(key.clone(), request);
            record.remember_network(key, &id);
        });
        self.inner.save(&container)?.await
    }

    pub async fn network_disconnect(
        &self,
        network: &str,
        request: DisconnectOptions,
    ) -> Result<()> {
        self.inner.await_disk().await;
        let container = match self.inner.containers.find(&request.container) {
            Err(_) if request.force => {
                // The endpoint may belong to a container that no longer exists.
                return self
                    .inner
                    .networks
                    .disconnect(&request.container, network, true)
                    .await;
            }
            other => other?,
        };
        let _lock = container.lock_lifecycle().await?;
        let info = self.inner.networks.inspect(network, false, "").await;
        let requests = container.with(|record| record.networks.clone());
        let names = match &info {
            // The name of one of the container's networks wins over the beginning of an id.
            Ok(info)
                if is_exact(network, &info.id, &info.name) || !requests.contains_key(network) =>
            {
                vec![info.name.clone(), info.id.clone(), network.to_owned()]
            }
            _ => vec![network.to_owned()],
        };
        if names.iter().any(|name| name == "host") {
            return Err(Error::invalid(
                "cannot disconnect container from host network - container was created in host network mode",
            ));
        }
        // The network may have had another name when the container joined it.
        let by_id = requests.iter().find(|(_, r)| names.contains(&r.network));
        let by_name = || names.iter().find_map(|name| requests.get_key_value(name));
        let Some((key, connection)) = by_id.or_else(by_name) else {
            info?;
            // Docker has two texts for this, one in its daemon and one in its network library.
            let the = if container.process().is_some() {
                ""
            } else {
                "the "
            };
            return Err(Error::system(format!(
                "container {} is not connected to {the}network {}",
                container.id, names[0]
            )));
        };
        if container.with(|record| record.state.running) {
            self.inner
                .networks
                .disconnect(&container.id, &connection.network, request.force)
                .await?;
        }
        container.change(|record| record.networks.remove(key));
        self.inner.save(&container)?.await
    }
}

fn check_connect(record: &Record, network: &str) -> Result<()> {
    let invalid = |text: &str| Err(Error::invalid(text));
    match record.network_mode() {
        NetworkMode::Host | NetworkMode::Container(_) => invalid(
            "container sharing network namespace with another container or host cannot be connected to any other \
             network",
        ),
        NetworkMode::None if record.networks.contains_key("none") => invalid(
            "container cannot be connected to multiple networks with one of the networks in private (none) mode",
        ),
        _ if network == "host" => invalid(
            "cannot connect container to host network - container must be created in host network mode",
        ),
        _ if network == "none" && !record.networks.is_empty() => invalid(
            "container cannot be connected to multiple networks with one of the networks in private (none) mode",
        ),
        _ => Ok(()),
    }
}
