//! `docker_gwbridge`, which this host creates when the first shared network needs it.

use engine_types::Result;
use engine_types::network::CreateOptions;
use ipnet::IpNet;

use crate::model::{GATEWAY_BRIDGE, Network};
use crate::state::{State, choose_gateways};

const OPTIONS: [(&str, &str); 3] = [
    ("com.docker.network.bridge.name", GATEWAY_BRIDGE),
    ("com.docker.network.bridge.enable_icc", "false"),
    ("com.docker.network.bridge.enable_ip_masquerade", "true"),
];

pub(crate) fn options() -> CreateOptions {
    let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    CreateOptions {
        driver: "bridge".into(),
        options: Some(OPTIONS.into_iter().map(owned).collect()),
        ..CreateOptions::default()
    }
}

/// Takes an IPv6 subnet for the bridge if it has none and we have created it. Returns the network
/// without and with that subnet.
pub(crate) fn take_ipv6(state: &mut State, avoid: &[IpNet]) -> Result<Option<(Network, Network)>> {
    let before = state.resolve(GATEWAY_BRIDGE)?.clone();
    if before.enable_ipv6 {
        return Ok(None);
    }
    let is_ours = |(key, value): &(&str, &str)| before.option(key) == Some(value);
    let has_chosen_subnet = before.ipam.config.as_ref().is_some_and(|c| !c.is_empty());
    if has_chosen_subnet || before.options.len() != OPTIONS.len() || !OPTIONS.iter().all(is_ours) {
        tracing::warn!(
            "{GATEWAY_BRIDGE} was created by a user without IPv6: services' published ports have no IPv6 on this node. Create it with --ipv6"
        );
        return Ok(None);
    }
    let mut ipv6 = Network {
        enable_ipv4: false,
        enable_ipv6: true,
        pools: Vec::new(),
        ..before.clone()
    };
    state.take_pools(&mut ipv6, avoid)?;
    choose_gateways(&mut ipv6, (false, false))?;
    let after = Network {
        enable_ipv6: true,
        pools: before.pools.iter().cloned().chain(ipv6.pools).collect(),
        ..before.clone()
    };
    Ok(Some((before, after)))
}

/// Undoes [`take_ipv6`].
pub(crate) fn release_ipv6(state: &mut State, before: &Network, after: &Network) {
    let added = after.pools.iter().skip(before.pools.len());
    added.for_each(|pool| state.pools.release(&pool.subnet));
}
