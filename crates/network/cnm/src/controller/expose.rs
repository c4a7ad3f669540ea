//! Gives the host itself an address on shared networks: `pontoon network expose`.

use std::net::IpAddr;
use std::time::Duration;

use engine_types::network::EndpointSettings;
use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Controller;
use super::connect::ConnectRequest;
use crate::context::Exposing;
use crate::endpoint_settings::with_addresses;
use crate::host_name::host_name;
use crate::model::{Endpoint, FORWARD, HOST_SANDBOX, INBOUND, Role, SandboxSpec};
use crate::systemd_resolved;

const FILE: &str = "exposed.json";
const RETRY: Duration = Duration::from_secs(3);
/// How long the host asks for its former address. After a boot, the managers may still hold it for the host's former attachment.
const INSIST_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Exposure {
    /// The network's name. A request may have its id instead.
    pub network: String,
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    pub addresses: Vec<IpAddr>,
    /// The user has chosen the addresses, so the host takes no others.
    pub is_fixed: bool,
    /// Containers may connect to the host's ports.
    pub inbound: bool,
    /// Machines in these subnets may reach the containers through the host.
    pub forward: Vec<IpNet>,
}

impl Exposure {
    fn is_on(&self, network: &str) -> bool {
        self.network == network || self.network_id == network
    }
}

/// The answer to a request for an [`Exposure`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Exposed {
    #[serde(flatten)]
    pub exposure: Exposure,
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    exposures: Vec<Exposure>,
}

impl disk::json::Record for Stored {
    const FORMAT: u32 = 1;
}

impl Controller {
    /// Lists the networks that the host is to be on.
    pub fn exposures(&self) -> Result<Vec<Exposure>> {
        let path = self.0.config.dir.join(FILE);
        let stored = disk::json::load::<Stored>(&path);
        let stored =
            stored.map_err(|e| Error::system(format!("cannot read {}: {e}", path.display())))?;
        Ok(stored.unwrap_or_default().exposures)
    }

    fn save_exposures(&self, exposures: Vec<Exposure>) -> Result<()> {
        let path = self.0.config.dir.join(FILE);
        disk::json::save(&path, &Stored { exposures }, disk::Survives::PowerCut)
            .map_err(|e| Error::system(format!("cannot write {}: {e}", path.display())))
    }

    /// Puts the host on a network, or changes how it is there.
    pub async fn expose(&self, wanted: Exposure) -> Result<Exposed> {
        let exposure = self.set_exposure(wanted).await?;
        let warnings = Vec::from_iter(systemd_resolved::warning(&exposure.network).await);
        Ok(Exposed { exposure, warnings })
    }

    async fn set_exposure(&self, mut wanted: Exposure) -> Result<Exposure> {
        let mut progress = self.0.exposing.lock().await;
        let mut all = self.exposures()?;
        wanted.is_fixed = !wanted.addresses.is_empty();
        wanted.network_id.clone_from(&wanted.network);
        let former = all
            .extract_if(.., |former| former.is_on(&wanted.network))
            .next();
        if let Some(former) = &former
            && former.is_fixed
            && !wanted.is_fixed
        {
            wanted.addresses.clone_from(&former.addresses);
            wanted.is_fixed = true;
        }
        if let Some(former) = former
            && self.host_endpoint(&former.network_id).is_some()
        {
            if !wanted.is_fixed {
                wanted.addresses.clone_from(&former.addresses);
            }
            wanted.network.clone_from(&former.network);
            wanted.network_id.clone_from(&former.network_id);
            if wanted == former {
                return Ok(former);
            }
            self.disconnect(HOST_SANDBOX, &former.network_id, false)
                .await?;
        }
        let mut result = self.connect_host(&mut wanted).await;
        if result.is_ok() {
            all.push(wanted.clone());
            result = self.save_exposures(all);
        }
        // After a failure, this brings the former state back.
        self.settle_host(&mut progress).await;
        result.map(|()| wanted)
    }

    /// Takes the host off a network.
    pub async fn hide(&self, network: &str) -> Result<()> {
        let mut progress = self.0.exposing.lock().await;
        let mut all = self.exposures()?;
        let mut by_prefix = all.iter().filter(|own| own.network_id.starts_with(network));
        let network = match (by_prefix.next(), by_prefix.next()) {
            (Some(only), None)
                if network.len() > 3 && !all.iter().any(|own| own.is_on(network)) =>
            {
                only.network_id.clone()
            }
            _ => network.to_owned(),
        };
        if all
            .extract_if(.., |exposure| exposure.is_on(&network))
            .count()
            == 0
        {
            return Err(Error::not_found(format!(
                "this host has no address on network {network}"
            )));
        }
        self.save_exposures(all)?;
        self.settle_host(&mut progress).await;
        Ok(())
    }

    /// Puts the host on its networks again after a boot, as far as their control planes answer.
    pub async fn restore_host(&self) {
        self.settle_host(&mut *self.0.exposing.lock().await).await;
    }

    /// Takes the host off all networks until [`Self::restore_host`], because its addresses are no longer its own.
    pub async fn withdraw_host(&self) {
        self.0.wait_until_restored().await;
        let _lock = self.0.exposing.lock().await;
        for error in self.sandbox_remove(HOST_SANDBOX).await {
            tracing::warn!(%error, "cannot take this host off its networks");
        }
    }

    /// Repeats [`Self::restore_host`] for ever.
    pub async fn keep_host_exposed(self) {
        loop {
            self.restore_host().await;
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn settle_host(&self, progress: &mut Exposing) {
        let error = self.apply_exposures(progress).await.err();
        self.set_waiting("pontoon network expose", error.map(|error| error.message));
    }

    async fn apply_exposures(&self, progress: &mut Exposing) -> Result<()> {
        let stored = self.exposures()?;
        progress
            .refused
            .retain(|network, _| stored.iter().any(|wanted| wanted.is_on(network)));
        for endpoint in self.endpoints(HOST_SANDBOX).into_values() {
            if stored
                .iter()
                .all(|wanted| wanted.network_id != endpoint.network_id)
            {
                self.disconnect(HOST_SANDBOX, &endpoint.network_id, true)
                    .await?;
            }
        }
        if stored.is_empty() {
            return self
                .sandbox_remove(HOST_SANDBOX)
                .await
                .pop()
                .map_or(Ok(()), Err);
        }
        let mut result = Ok(());
        let mut all = stored.clone();
        for exposure in &mut all {
            let applied = self.apply_exposure(exposure, progress).await;
            result = result.and(applied.map_err(|error| error.context(&exposure.network)));
        }
        if all != stored {
            self.save_exposures(all)?;
        }
        result
    }

    async fn apply_exposure(&self, exposure: &mut Exposure, progress: &mut Exposing) -> Result<()> {
        // Only refusals in a row count.
        let first_refusal = progress.refused.remove(&exposure.network_id);
        if self.host_endpoint(&exposure.network_id).is_none()
            && let Err(error) = self.connect_host(exposure).await
        {
            if error.kind == ErrorKind::NotFound {
                return Err(Error::not_found(
                    "the network is not found. If it was removed, run pontoon network hide, or expose again",
                ));
            }
            if exposure.is_fixed || error.kind == ErrorKind::Unavailable {
                return Err(error);
            }
            let since = first_refusal.unwrap_or_else(Instant::now);
            progress.refused.insert(exposure.network_id.clone(), since);
            if since.elapsed() < INSIST_FOR {
                return Err(error);
            }
            // A container may have got the address while the host was off.
            let mut any = Exposure {
                addresses: Vec::new(),
                ..exposure.clone()
            };
            self.connect_host(&mut any).await?;
            progress.refused.remove(&exposure.network_id);
            *exposure = any;
        }
        match self.host_endpoint(&exposure.network_id) {
            Some(endpoint) => systemd_resolved::route(&endpoint.ifname, &mut progress.told).await,
            None => Ok(()),
        }
    }

    fn host_endpoint(&self, network: &str) -> Option<Endpoint> {
        self.0
            .state()
            .sandboxes
            .get(HOST_SANDBOX)?
            .endpoint_on(network)
            .cloned()
    }

    /// Completes `exposure` with the network's name and id, and with the addresses.
    async fn connect_host(&self, exposure: &mut Exposure) -> Result<()> {
        if self.sandbox(HOST_SANDBOX).is_none() {
            let spec = SandboxSpec {
                container_id: HOST_SANDBOX.into(),
                container_name: policy::host_endpoint(&host_name()),
                // A server and its container often have the same name.
                hostname: format!("{}.host.internal", host_name()),
                role: Role::Host,
                ..SandboxSpec::default()
            };
            self.sandbox_create(spec).await?;
        }
        self.activate(HOST_SANDBOX).await?;
        let clients = Vec::from_iter(
            exposure
                .forward
                .iter()
                .map(|subnet| subnet.trunc().to_string()),
        );
        let inbound = exposure.inbound.then(|| (INBOUND.into(), String::new()));
        let forward = (!clients.is_empty()).then(|| (FORWARD.into(), clients.join(",")));
        let request = ConnectRequest {
            network: exposure.network_id.clone(),
            settings: EndpointSettings {
                ipam_config: Some(with_addresses(
                    exposure.addresses.iter().copied().map(IpNet::from),
                )),
                driver_opts: Some(inbound.into_iter().chain(forward).collect()),
                ..EndpointSettings::default()
            },
            ..ConnectRequest::default()
        };
        let id = self.connect(HOST_SANDBOX, request).await?;
        exposure.addresses = self
            .host_endpoint(&id)
            .iter()
            .flat_map(Endpoint::ips)
            .collect();
        exposure
            .network
            .clone_from(&self.0.state().network(&id)?.name);
        exposure.network_id = id;
        Ok(())
    }
}
