//! Networks that this host shares with others by a key-value store.

use anyhow::{Context as _, Result, bail};
use cnm::Controller;
use engine_api::{Backend, SystemInfo};
use kv_networks::{Config, Host, Member};
use stand_in::StandIn;

use crate::settings::ClusterStore;

pub async fn start(
    settings: &ClusterStore,
    system: &SystemInfo,
    networks: &Controller,
    stand_in: &StandIn,
) -> Result<Member> {
    let store = kv::open(&settings.location, &settings.options.store)
        .context("cannot use --cluster-store")?;
    let config = Config {
        location: settings.location.clone(),
        name: system.hostname.clone(),
        host: Host {
            id: system.id.clone(),
            address: settings.advertise.ip(),
            boot: disk::boot_id()?,
            networks: networks.host_networks(),
        },
        options: settings.options.clone(),
    };
    let address = settings.advertise.ip();
    if !address.is_unspecified() && netstate::has_address(address) {
        networks.set_own_vtep(address, settings.interface()).await;
    }
    Ok(Member::start(config, store, networks.clone(), stand_in.clone()).await)
}

/// Applies changed settings with dockerd's rules: a store can be added, but neither removed nor replaced.
pub async fn reload(
    member: &mut Option<Member>,
    former: Option<&ClusterStore>,
    new: Option<&ClusterStore>,
    backend: &Backend,
    stand_in: &StandIn,
) -> Result<()> {
    let Some(settings) = new.filter(|new| former != Some(new)) else {
        if former.is_some() && new.is_none() {
            bail!(
                "cannot accept new configuration because it removes an existing datastore client"
            );
        }
        return Ok(());
    };
    if former.is_some_and(|former| former.location != settings.location) {
        bail!("cannot accept new configuration because it modifies an existing datastore client");
    }
    if former.is_none() && backend.cluster.info().await.local_node_state != "inactive" {
        bail!(
            "--cluster-store and --cluster-advertise daemon configurations are incompatible with swarm mode"
        );
    }
    if let Some(former) = member.take() {
        former.leave().await;
        stand_in.relieve().await;
    }
    let system = backend.system.load();
    *member = Some(start(settings, &system, &backend.networks, stand_in).await?);
    Ok(())
}

/// Returns the settings with another address once the advertised interface has one.
pub async fn moved(settings: Option<&ClusterStore>) -> ClusterStore {
    let Some(settings) = settings else {
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(netstate::ADDRESS_CHECK).await;
        if let Some(moved) = settings.moved() {
            return moved;
        }
    }
}

/// Registers this host at its new address. The connections from the former one are dead, so this starts afresh.
pub async fn follow(
    member: &mut Option<Member>,
    moved: &ClusterStore,
    backend: &Backend,
    stand_in: &StandIn,
) -> Result<()> {
    tracing::info!(new = %moved.advertise.ip(), "this host's address has changed");
    if let Some(member) = member.take() {
        member.shutdown().await;
    }
    let mut system = SystemInfo::clone(&backend.system.load());
    *member = Some(start(moved, &system, &backend.networks, stand_in).await?);
    system.settings.cluster_store = Some((moved.location.to_string(), moved.advertise.to_string()));
    backend.system.store(system.into());
    Ok(())
}
