//! Requests endpoints' addresses from IPAM plugins.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engine_types::network::EndpointSettings;
use engine_types::{Error, Result};
use netstate::Mac;

use super::replay::{Ipam, informed_ipam};
use crate::context::Context;
use crate::endpoint_settings::static_addresses;
use crate::model::{GivenAddresses, Network, Sandbox, interface_options};
use crate::plugin_interface::{AddressRequest, Purpose};

/// Requests an address of each family that the network has. Returns `None` if no plugin allocates its addresses.
pub(crate) async fn request_addresses(
    context: &Context,
    network: &Network,
    container: &str,
    settings: &EndpointSettings,
) -> Result<Option<GivenAddresses>> {
    let Some(ipam) = informed_ipam(context, network).await? else {
        return Ok(None);
    };
    let name = context.state().sandbox(container)?.spec.name().to_owned();
    let wanted = match &settings.ipam_config {
        Some(config) => static_addresses(config)?,
        None => Vec::new(),
    };
    let mac = match (ipam.plugin.requires_mac(), settings.mac_address.get()) {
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
        match request_address(context, network, &ipam, v6, wanted, &purpose).await {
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
    context: &Context,
    network: &Network,
    ipam: &Ipam,
    v6: bool,
    wanted: Option<IpAddr>,
    purpose: &Purpose<'_>,
) -> Result<Option<IpAddr>> {
    let pools = network.pools.iter();
    let of_family = pools.filter(|p| p.subnet.addr().is_ipv6() == v6);
    let mut last = Ok(None);
    for pool in of_family.filter(|p| wanted.is_none_or(|ip| p.subnet.contains(&ip))) {
        let request = AddressRequest {
            pool: ipam.pool_id(pool),
            wanted,
            purpose: purpose.clone(),
        };
        last = match request_unused(context, network, ipam, request).await {
            Err(error) => Err(error),
            Ok(given) if pool.subnet.contains(&given) => return Ok(Some(given)),
            Ok(given) => {
                return Err(Error::system(format!(
                    "ipam driver {} gave the address {}, which is not in its pool {}",
                    network.ipam.driver, given, pool.subnet
                )));
            }
        };
    }
    last
}

/// Asks again while the plugin gives addresses that are in use, as it does after it has lost its memory. They are not released,
/// so the plugin has them on its books again.
async fn request_unused(
    context: &Context,
    network: &Network,
    ipam: &Ipam,
    request: AddressRequest<'_>,
) -> Result<IpAddr> {
    let mut offered = BTreeSet::new();
    loop {
        let given = ipam.plugin.request_address(request.clone()).await?.addr();
        if request.wanted.is_some() || !context.state().is_address_used(network, given) {
            return Ok(given);
        }
        if !offered.insert(given) {
            return Err(Error::system(format!(
                "ipam driver {} keeps giving the address {given}, which is already in use",
                network.ipam.driver
            )));
        }
    }
}

fn random_mac() -> Result<Mac> {
    // Locally administered, unicast.
    let mut mac = [0x02, 0x42, 0, 0, 0, 0];
    getrandom::fill(&mut mac[2..]).map_err(|e| Error::system(format!("read random bytes: {e}")))?;
    Ok(Mac(mac))
}

/// Returns addresses to the plugin, except those that are in use on this host.
pub(crate) async fn release_addresses(context: &Context, network: &Network, addresses: &[IpAddr]) {
    if addresses.is_empty() {
        return;
    }
    let ipam = match informed_ipam(context, network).await {
        Ok(Some(ipam)) => Ok(ipam),
        Ok(None) => return,
        Err(error) => Err(error),
    };
    for address in addresses {
        if context.state().is_address_used(network, *address) {
            continue;
        }
        let released = match &ipam {
            Ok(ipam) => {
                let pool = network.pool_of(address);
                let id = pool.map_or("", |(_, pool)| ipam.pool_id(pool));
                ipam.plugin.release_address(id, *address).await
            }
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
