//! Requests all pools and addresses again from an IPAM plugin that keeps them only in memory (`RequiresRequestReplay`).
//!
//! Each run of such a plugin learns of all its networks before it gets another request. Otherwise it would give out subnets and
//! addresses that are in use.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::lookup::{ipam_plugin, plugins};
use crate::context::Context;
use crate::model::{Endpoint, Network, Pool};
use crate::plugin_interface::{AddressRequest, IpamPlugin, PoolRequest, Purpose};
use crate::replays::Told;

/// How long a request waits for the replay that another one has begun.
const WAIT: Duration = Duration::from_secs(60);
const REFUSAL: ErrorKind = ErrorKind::Forbidden;

/// The IPAM plugin of one network, which knows all that this host has from it.
pub(super) struct Ipam {
    pub plugin: Arc<dyn IpamPlugin>,
    pool_ids: BTreeMap<IpNet, String>,
}

impl Ipam {
    pub fn pool_id<'a>(&'a self, pool: &'a Pool) -> &'a str {
        let id = self.pool_ids.get(&pool.subnet).or(pool.id.as_ref());
        id.map_or("", String::as_str)
    }
}

/// A network that a plugin has yet to learn of.
struct Replay {
    network: Network,
    /// With the names of their containers.
    endpoints: Vec<(String, Endpoint)>,
    /// The result of the last attempt with this run of the plugin.
    former: Option<Told>,
}

/// Returns the plugin that allocates the network's addresses, if there is one. The network may be new or removed.
pub(super) async fn informed_ipam(context: &Context, network: &Network) -> Result<Option<Ipam>> {
    let Some(plugin) = ipam_plugin(context, network).await? else {
        return Ok(None);
    };
    if plugin.requires_replay() {
        let informed = inform(context, network, plugin.as_ref()).await;
        informed.map_err(|error| {
            let driver = &network.ipam.driver;
            error.context(format!("tell ipam driver {driver} the addresses in use"))
        })?;
    }
    let told = context.replays.told.lock();
    let pool_ids = told
        .get(&network.id)
        .map_or_default(|told| told.pool_ids.clone());
    Ok(Some(Ipam { plugin, pool_ids }))
}

async fn inform(context: &Context, network: &Network, plugin: &dyn IpamPlugin) -> Result<()> {
    let plugins = plugins(context, &network.ipam.driver)?;
    let name = plugins.full_name(&network.ipam.driver);
    let locked = timeout(WAIT, context.replays.locks.get(&name).lock_owned()).await;
    let lock = locked.map_err(|_| Error::system("it has not answered the earlier requests"))?;

    let mut networks = networks_with_ipam_plugins(context);
    networks
        .retain(|other| other.id != network.id && plugins.full_name(&other.ipam.driver) == name);
    networks.push(network.clone());
    let mut replays = Vec::new();
    for other in networks {
        let former = context.replays.told.lock().get(&other.id).cloned();
        let former = former.filter(|told| told.activation >= plugin.activation());
        let is_due = former
            .as_ref()
            .is_none_or(|told| other.id == network.id && !told.refused.is_empty());
        if is_due {
            let state = context.state();
            let endpoints = state.endpoints_on(&other.id);
            let endpoints = endpoints.map(|(s, e)| (s.spec.name().to_owned(), e.clone()));
            replays.push(Replay {
                endpoints: endpoints.collect(),
                network: other,
                former,
            });
        }
    }
    if replays.is_empty() {
        return Ok(());
    }
    // In a task of its own, the replay goes on when the request that has begun it is given up.
    let plugin = plugin.with_refusals_as(REFUSAL);
    let all_told = context.replays.told.clone();
    let task = boxed::spawn(async move {
        let _lock = lock;
        for replay in replays {
            replay.run(plugin.as_ref(), &all_told).await?;
        }
        Ok(())
    });
    task.await.map_err(Error::system)?
}

impl Replay {
    /// Notes a new id at once: the plugin gives it only once, also if the replay breaks off.
    async fn run(
        &self,
        plugin: &dyn IpamPlugin,
        all: &Mutex<BTreeMap<String, Told>>,
    ) -> Result<()> {
        let network = &self.network;
        let note =
            |change: &dyn Fn(&mut Told)| change(all.lock().entry(network.id.clone()).or_default());
        let pool_ids = all
            .lock()
            .get(&network.id)
            .map_or_default(|told| told.pool_ids.clone());
        let mut refused = self
            .former
            .as_ref()
            .map_or_default(|told| told.refused.clone());
        for pool in &network.pools {
            let Some(mut id) = pool_ids.get(&pool.subnet).or(pool.id.as_ref()).cloned() else {
                continue;
            };
            if self.former.is_some() && !refused.contains(&pool.subnet) {
                continue;
            }
            let request = PoolRequest {
                address_space: &network.address_space,
                options: network.ipam.options.as_ref(),
                subnet: &pool.subnet.to_string(),
                range: &pool.range.map_or_default(|range| range.to_string()),
                v6: pool.subnet.addr().is_ipv6(),
            };
            match plugin.request_pool(request).await {
                Ok(given) => {
                    id = given.id;
                    note(&|told| _ = told.pool_ids.insert(pool.subnet, id.clone()));
                    refused.remove(&pool.subnet);
                }
                Err(error) if error.kind != REFUSAL => return Err(error),
                Err(_) if self.former.is_some() => continue,
                // The plugin may have the pool from a replay that broke off, and lack its addresses.
                Err(error) => {
                    tracing::warn!(network = network.name, subnet = %pool.subnet, %error, "an IPAM plugin refuses a pool that it has given before");
                    refused.insert(pool.subnet);
                }
            }
            self.request_addresses(plugin, pool, &id).await?;
        }
        note(&|told| {
            told.activation = plugin.activation();
            told.refused.clone_from(&refused);
        });
        Ok(())
    }

    async fn request_addresses(
        &self,
        plugin: &dyn IpamPlugin,
        pool: &Pool,
        id: &str,
    ) -> Result<()> {
        let mut used: Vec<(IpAddr, Purpose)> = Vec::new();
        used.extend(pool.gateway.map(|gateway| (gateway, Purpose::Gateway)));
        used.extend(pool.aux.values().map(|aux| (*aux, Purpose::Reserved)));
        for (name, endpoint) in &self.endpoints {
            let mac = endpoint.known_mac().filter(|_| plugin.requires_mac());
            for address in endpoint.ips().filter(|ip| pool.subnet.contains(ip)) {
                used.push((address, Purpose::Endpoint { name, mac }));
            }
        }
        for (address, purpose) in used {
            let request = AddressRequest {
                pool: id,
                wanted: Some(address),
                purpose,
            };
            match plugin.request_address(request).await {
                Ok(_) => {}
                Err(error) if error.kind == REFUSAL => {
                    tracing::warn!(network = self.network.name, %address, %error, "an IPAM plugin refuses an address that it has given before");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn networks_with_ipam_plugins(context: &Context) -> Vec<Network> {
    let state = context.state();
    let networks = state.all_networks().filter(|n| n.has_ipam_plugin());
    networks.cloned().collect()
}

/// Informs the plugins in the background: now, and whenever one may have restarted.
pub(crate) fn follow_restarts(context: &Arc<Context>) {
    let plugins = context.state().drivers.plugins.clone();
    if let Some(plugins) = plugins {
        boxed::spawn(follow(Arc::downgrade(context), plugins.changes()));
    }
}

async fn follow(context: Weak<Context>, mut changes: watch::Receiver<()>) {
    while let Some(current) = context.upgrade() {
        current.nodes_changed.notify_one();
        let networks = networks_with_ipam_plugins(&current).into_iter();
        let by_driver = BTreeMap::from_iter(networks.map(|n| (n.ipam.driver.clone(), n.id)));
        for id in by_driver.into_values() {
            boxed::spawn(inform_of(current.clone(), id));
        }
        drop(current);
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn inform_of(context: Arc<Context>, id: String) {
    // A network that is removed meanwhile must not get its pools again.
    let unchanging = context.network_locks.shared([id.clone()].into()).await;
    let Ok(network) = context.state().network(&id).cloned() else {
        return;
    };
    if let Err(error) = informed_ipam(&context, &network).await {
        tracing::warn!(ipam = network.ipam.driver, %error, "cannot request the addresses in use again from their plugin");
    }
    drop(unchanging);
    for network in networks_with_ipam_plugins(&context) {
        if let Err(error) = store_pool_ids(&context, &network.id).await {
            tracing::warn!(network = network.name, %error, "cannot store the new ids of a plugin's pools");
        }
    }
}

/// Stores the ids that a restarted plugin has given, for the daemon's next run.
async fn store_pool_ids(context: &Context, id: &str) -> Result<()> {
    let changed = || {
        let stored = context.state().network(id).ok()?.clone();
        let told = context.replays.told.lock().get(id)?.clone();
        let mut network = stored.clone();
        for pool in &mut network.pools {
            if let Some(new) = told.pool_ids.get(&pool.subnet) {
                pool.id = Some(new.clone());
            }
        }
        (network.pools != stored.pools).then_some(network)
    };
    if changed().is_none() {
        return Ok(());
    }
    let lock = context.network_locks.exclusive(id).await;
    let Some(network) = changed() else {
        return Ok(());
    };
    context.commit_network(&lock, Some(network)).await
}
