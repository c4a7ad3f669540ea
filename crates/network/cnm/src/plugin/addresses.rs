//! Requests endpoints' addresses from IPAM plugins.

use std::net::IpAddr;
use std::sync::Arc;

use engine_types::network::EndpointSettings;
use engine_types::{Error, Result};
use netstate::Mac;

use super::lookup::ipam_plugin;
use crate::context::Context;
use crate::endpoint_settings::static_addresses;
use crate::model::{GivenAddresses, Network, Sandbox, interface_options};
use crate::plugin_interface::{AddressRequest, IpamPlugin, PoolRequest, Purpose};

/// Requests an address of each family that the network has. Returns `None` if no plugin allocates its addresses.
pub(crate) async fn request_addresses(
    context: &Context,
    network: &Network,
    container: &str,
    settings: &EndpointSettings,
) -> Result<Option<GivenAddresses>> {
    let Some(ipam) = ipam_plugin(context, network).await? else {
        return Ok(None);
    };
    let name = context.state().sandbox(container)?.spec.name().to_owned();
    let wanted = match &settings.ipam_config {
        Some(config) => static_addresses(config)?,
        None => Vec::new(),
    };
    let mac = match (ipam.requires_mac(), settings.mac_address.get()) {
        (false, _) => None,
        (true, Some(mac)) => Some(mac),
        (true, None) => Some(random_mac()?),
    };
    let mut given = GivenAddresses {
        addresses: Vec::new(),
        mac,
    };
    for v6 in [false, true] {
        if v6 && interface_options::disables_ipv6(settings) {
            continue;
        }
        let wanted = wanted.iter().find(|ip| ip.is_ipv6() == v6).copied();
        let purpose = Purpose::Endpoint { name: &name, mac };
        match request_address(network, ipam.as_ref(), v6, wanted, &purpose).await {
            Ok(address) => given.addresses.extend(address),
            Err(error) => {
                release_addresses(context, network, &given.addresses).await;
                return Err(error);
            }
        }
    }
    Ok(Some(given))
}

/// Requests an address from the pool that contains the wanted one, or else from the first pool that has a free one.
async fn request_address(
    network: &Network,
    ipam: &dyn IpamPlugin,
    v6: bool,
    wanted: Option<IpAddr>,
    purpose: &Purpose<'_>,
) -> Result<Option<IpAddr>> {
    let pools = network.pools.iter();
    let of_family = pools.filter(|p| p.subnet.addr().is_ipv6() == v6);
    let mut last = Ok(None);
    for pool in of_family.filter(|p| wanted.is_none_or(|ip| p.subnet.contains(&ip))) {
        let request = AddressRequest {
            pool: pool.id.as_deref().unwrap_or_default(),
            wanted,
            purpose: purpose.clone(),
        };
        last = match ipam.request_address(request).await {
            Err(error) => Err(error),
            Ok(given) if pool.subnet.contains(&given.addr()) => return Ok(Some(given.addr())),
            Ok(given) => {
                return Err(Error::system(format!(
                    "ipam driver {} gave the address {}, which is not in its pool {}",
                    network.ipam.driver,
                    given.addr(),
                    pool.subnet
                )));
            }
        };
    }
    last
}

fn random_mac() -> Result<Mac> {
    // Locally administered, unicast.
    let mut mac = [0x02, 0x42, 0, 0, 0, 0];
    getrandom::fill(&mut mac[2..]).map_err(|e| Error::system(format!("read random bytes: {e}")))?;
    Ok(Mac(mac))
}

pub(crate) async fn release_addresses(context: &Context, network: &Network, addresses: &[IpAddr]) {
    if addresses.is_empty() {
        return;
    }
    let ipam = match ipam_plugin(context, network).await {
        Ok(Some(ipam)) => Ok(ipam),
        Ok(None) => return,
        Err(error) => Err(error),
    };
    for address in addresses {
        let pool = network.pool_of(address);
        let pool = pool.and_then(|(_, pool)| pool.id.as_deref());
        let pool = pool.unwrap_or_default();
        let released = match &ipam {
            Ok(ipam) => ipam.release_address(pool, *address).await,
            Err(error) => Err(error.clone()),
        };
        if let Err(error) = released {
            tracing::warn!(network = %network.name, %address, %error, "cannot return an address to its plugin");
        }
    }
}

/// Releases the addresses of endpoints that `from` has and `to` has not.
pub(crate) async fn release_difference(
    context: &Context,
    from: Option<&Sandbox>,
    to: Option<&Sandbox>,
) {
    let kept = |id: &str| to.is_some_and(|s| s.endpoints.iter().any(|e| e.id == id));
    let gone = from.into_iter().flat_map(|sandbox| &sandbox.endpoints);
    for endpoint in gone.filter(|e| !kept(&e.id)) {
        let network = context.state().network(&endpoint.network).cloned();
        if let Ok(network) = network
            && network.has_ipam_plugin()
        {
            let addresses: Vec<_> = endpoint.ips().collect();
            release_addresses(context, &network, &addresses).await;
        }
    }
}

/// After a restart, requests all pools and addresses again from those IPAM plugins that want it. This happens in the
/// background.
pub(crate) fn replay_requests(context: &Arc<Context>) {
    let networks: Vec<Network> = {
        let state = context.state();
        let networks = state.all_networks().filter(|n| n.has_ipam_plugin());
        networks.cloned().collect()
    };
    for network in networks {
        let context = context.clone();
        boxed::spawn(async move {
            if let Err(error) = replay(&context, &network).await {
                tracing::warn!(network = %network.name, ipam = %network.ipam.driver, %error, "cannot request a network's addresses again from its plugin");
            }
        });
    }
}

async fn replay(context: &Context, network: &Network) -> Result<()> {
    let Some(ipam) = ipam_plugin(context, network).await? else {
        return Ok(());
    };
    if !ipam.requires_replay() {
        return Ok(());
    }
    let endpoints: Vec<_> = {
        let state = context.state();
        let endpoints = state.endpoints_on(&network.id);
        let named = endpoints.map(|(s, e)| (s.spec.name().to_owned(), e.clone()));
        named.collect()
    };
    for pool in &network.pools {
        let range = pool.range.map_or_default(|r| r.to_string());
        let request = PoolRequest {
            address_space: &network.address_space,
            options: network.ipam.options.as_ref(),
            subnet: &pool.subnet.to_string(),
            range: &range,
            v6: pool.subnet.addr().is_ipv6(),
        };
        let given = ipam.request_pool(request).await?;
        if Some(&given.id) != pool.id.as_ref() {
            let former = pool.id.as_deref().unwrap_or_default();
            return Err(Error::system(format!(
                "the plugin has changed the id of pool {former} to {}",
                given.id
            )));
        }
        let request = |wanted, purpose| AddressRequest {
            pool: &given.id,
            wanted: Some(wanted),
            purpose,
        };
        if let Some(gateway) = pool.gateway {
            let request = request(gateway, Purpose::Gateway);
            ipam.request_address(request).await?;
        }
        for aux in pool.aux.values() {
            let request = request(*aux, Purpose::Reserved);
            ipam.request_address(request).await?;
        }
        for (name, endpoint) in &endpoints {
            let mac = endpoint.known_mac().filter(|_| ipam.requires_mac());
            for ip in endpoint.ips().filter(|ip| pool.subnet.contains(ip)) {
                let request = request(ip, Purpose::Endpoint { name, mac });
                ipam.request_address(request).await?;
            }
        }
    }
    Ok(())
}
