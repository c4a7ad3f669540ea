//! Restores networks and endpoints after a restart.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use cnm::ports::Ports;
use disk::Survives;
use engine_types::{Error, Result};
use netstate::NetState;
use tokio::sync::Mutex;

use super::leases::Leases;
use super::object_dir::ObjectDir;
use super::ports::publish_paths;
use super::rows;
use super::state::{Config, Server};

impl Server {
    /// Restores the networks and endpoints of the previous run. Traffic continues meanwhile.
    pub async fn start(config: Config, kernel: NetState) -> Result<Arc<Self>> {
        if !config.forward_no_drop {
            let restricted = kernel
                .restrict_forwarding(rows::forwarding_restrictions())
                .await;
            restricted.map_err(Error::system)?;
        }
        let server = Self {
            ports: Ports::new(Arc::new(kernel.clone())),
            networks: ObjectDir::open(config.data.join("networks"), Survives::PowerCut)?,
            endpoints: ObjectDir::open(config.run.join("endpoints"), Survives::Crash)?,
            state: Mutex::default(),
            leases: Arc::new(Leases::open(
                &config.data,
                &host_id(&config.data)?,
                config.grace,
            )?),
            kernel,
        };
        server.restore().await?;
        let server = Arc::new(server);
        let known: Vec<String> = {
            let state = server.state.lock().await;
            state.endpoints.keys().cloned().collect()
        };
        let cleanup = Arc::downgrade(&server);
        boxed::spawn(async move {
            tokio::time::sleep(config.grace).await;
            if let Some(server) = cleanup.upgrade() {
                server.remove_abandoned(known).await;
            }
        });
        Ok(server)
    }

    async fn restore(&self) -> Result<()> {
        let mut state = self.state.lock().await;
        let networks = self.networks.all()?.into_iter();
        state.networks = networks.map(|n| (n.id.clone(), n)).collect();
        for endpoint in self.endpoints.all()? {
            match state.networks.contains_key(&endpoint.network) {
                true => drop(state.endpoints.insert(endpoint.id.clone(), endpoint)),
                false => self.endpoints.remove(&endpoint.id)?,
            }
        }
        let mut owned = vec![rows::host_rows()];
        owned.extend(
            state
                .networks
                .values()
                .map(|network| rows::network_rows(network, self.kernel.unsupported())),
        );
        for endpoint in state.endpoints.values() {
            owned.push(rows::endpoint_rows(
                state.network(&endpoint.network)?,
                endpoint,
                self.kernel.has_bridge_chains(),
            ));
        }
        if self.kernel.set_many(owned.clone()).await.is_err() {
            for (owner, rows) in owned {
                if let Err(error) = self.kernel.set(&owner, rows).await {
                    tracing::error!(owner, %error, "failed to configure the kernel");
                }
            }
        }
        for endpoint in state.endpoints.values() {
            let Some(joined) = &endpoint.joined else {
                continue;
            };
            let paths = publish_paths(state.network(&endpoint.network)?, endpoint);
            for error in self.ports.reserve_again(&joined.ports, &paths).await {
                tracing::warn!(endpoint = %endpoint.id, %error, "failed to reserve a published port again");
            }
        }
        let removed = self
            .kernel
            .remove_leftovers()
            .await
            .map_err(Error::system)?;
        let (networks, endpoints) = (state.networks.len(), state.endpoints.len());
        tracing::info!(
            networks,
            endpoints,
            removed,
            "networks and endpoints restored"
        );
        Ok(())
    }

    /// Removes endpoints that no container uses. An engine that died while it created or deleted an endpoint does not ask
    /// for it again. Such an endpoint is recognised by its container link, which is on the host and not in a container.
    async fn remove_abandoned(&self, known: Vec<String>) {
        let mut state = self.state.lock().await;
        for id in known {
            let Some(endpoint) = state.endpoints.get(&id) else {
                continue;
            };
            let link = vec![endpoint.ifname.clone()];
            if let Ok(true) = self.kernel.has_parent("veth", link).await {
                tracing::warn!(endpoint = id, "removing an endpoint that no container uses");
                if let Err(error) = self.remove_endpoint(&mut state, &id).await {
                    tracing::warn!(endpoint = id, %error, "failed to remove the endpoint");
                }
            }
        }
    }
}

/// Returns the host's id, which is created once and stored.
fn host_id(data: &Path) -> Result<String> {
    let (dir, path) = (data.join("host"), data.join("host/id.json"));
    let failed = |error| Error::system(format!("{}: {error}", path.display()));
    match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        read => {
            return read
                .and_then(|json| Ok(serde_json::from_slice(&json)?))
                .map_err(failed);
        }
    }
    let id = engine_types::id::random()?;
    let json = format!("\"{id}\"");
    disk::create_dirs(&dir, 0o700)
        .and_then(|()| disk::replace_file(&path, json.as_bytes(), 0o600, Survives::PowerCut))
        .map_err(failed)?;
    Ok(id)
}
