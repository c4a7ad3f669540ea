//! Creates endpoints: checks whether a sandbox may join a network, and allocates addresses.

use std::net::IpAddr;

use engine_types::network::EndpointSettings;
use engine_types::{Error, Result, id, own_labels};
use netstate::Mac;

use crate::endpoint_settings::static_addresses;
use crate::model::{
    Endpoint, GATEWAY_BRIDGE, GivenAddresses, Mode, Network, Role, Sandbox, endpoint_mac,
    interface_options,
};
use crate::state::{State, dns_names};

const SHARED_NAMESPACE: &str = "container sharing network namespace with another container or host cannot be connected to any other network";
/// Network option: interface names begin with this.
const INTERFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";

/// Fails if the container is already connected to the network.
pub(crate) fn check_not_connected(state: &State, container: &str, network: &Network) -> Result<()> {
    let sandbox = state.sandbox(container)?;
    match sandbox.endpoint_on(&network.id) {
        Some(_) => Err(Error::forbidden(format!(
            "endpoint with name {} already exists in network {}",
            sandbox.spec.name(),
            network.name
        ))),
        None => Ok(()),
    }
}

/// Checks whether the sandbox may join the network beside those that it is on (moby, runconfig/errors.go).
pub(crate) fn check_join(state: &State, sandbox: &Sandbox, network: &Network) -> Result<()> {
    if network.config_only {
        return Err(Error::forbidden(
            "cannot create endpoint on configuration-only network",
        ));
    }
    state.network(&network.id)?;
    check_not_connected(state, &sandbox.spec.container_id, network)?;
    match (&sandbox.spec.mode, network.driver.as_str()) {
        (Mode::Host, "host") => {}
        (Mode::Private, "host") => {
            return Err(Error::invalid(
                "cannot connect container to host network - container must be created in host network mode",
            ));
        }
        (Mode::Private, _) => {}
        (Mode::Host | Mode::Container(_), _) => return Err(Error::invalid(SHARED_NAMESPACE)),
    }
    state.check_policy(network, sandbox.spec.has_policy())?;
    let is_null = |n: &Network| n.driver == "null";
    let others = sandbox.endpoints.iter();
    let mut others = others.filter_map(|e| state.network(&e.network).ok());
    let has_others = !sandbox.endpoints.is_empty();
    if (has_others && is_null(network)) || others.any(is_null) {
        return Err(Error::invalid(
            "container cannot be connected to multiple networks with one of the networks in private (none) mode",
        ));
    }
    Ok(())
}

/// Creates an endpoint with its addresses. The caller adds it to the sandbox.
pub(crate) fn new_endpoint(
    state: &mut State,
    sandbox: &Sandbox,
    network: &Network,
    settings: EndpointSettings,
    given: Option<&GivenAddresses>,
    spared: &[IpAddr],
) -> Result<Endpoint> {
    let mut endpoint = Endpoint {
        id: id::random()?,
        network: network.id.clone(),
        ifname: String::new(),
        mac: Mac([0; 6]),
        ipv4: None,
        ipv6: None,
        names: dns_names(&sandbox.spec, settings.aliases.as_deref()),
        settings,
        service: None,
        is_gateway: false,
        has_conntrack_zones: network.ingress && !state.host.unsupported.zones,
        is_down: false,
        attached: false,
        joined: None,
    };
    let capability = state.driver(network)?.capability();
    if !capability.addresses {
        return Ok(endpoint);
    }
    if !capability.macs && !endpoint.settings.mac_address.is_empty() {
        return Err(Error::system(format!(
            "{} interfaces do not support custom mac address assignment",
            network.driver
        )));
    }
    endpoint.ifname = interface_name(sandbox, network, &endpoint.settings)?;
    let wanted = match (given, &endpoint.settings.ipam_config) {
        (Some(given), _) => given.addresses.clone(),
        (None, Some(config)) => static_addresses(config)?,
        (None, None) => Vec::new(),
    };
    if wanted.is_empty() && state.is_managed(network) {
        return Err(Error::system(format!(
            "network {}: the managers allocated no address",
            network.name
        )));
    }
    // A container that has moved from Docker gets its former addresses while they are free.
    let former = [
        &endpoint.settings.ip_address,
        &endpoint.settings.global_ipv6_address,
    ];
    let former: Vec<_> = former.iter().filter_map(|ip| ip.get()).collect();
    let fits = given.is_none() && wanted.iter().all(|address| former.contains(address));
    let former = (fits && !former.is_empty()).then(|| state.allocate(&network.id, &former));
    let options = endpoint.settings.driver_opts.as_ref();
    let seat = options.and_then(|options| options.get(own_labels::SEAT)?.parse().ok());
    let allocated = match (former, seat) {
        (Some(Ok(allocated)), _) => allocated,
        (_, Some(seat)) if wanted.is_empty() => state.allocate_seat(network, seat)?,
        _ => state.allocate_sparing(&network.id, &wanted, spared)?,
    };
    (endpoint.ipv4, endpoint.ipv6) = (allocated.ipv4, allocated.ipv6);
    if (sandbox.spec.ipv6_disabled && given.is_none())
        || interface_options::disables_ipv6(&endpoint.settings)
    {
        state.release(&network.id, endpoint.ipv6.take());
    }
    if capability.macs {
        match choose_mac(state, network, &endpoint, given) {
            Ok(mac) => endpoint.mac = mac,
            Err(error) => {
                state.release(&network.id, endpoint.addresses());
                return Err(error);
            }
        }
    }
    Ok(endpoint)
}

fn choose_mac(
    state: &State,
    network: &Network,
    endpoint: &Endpoint,
    given: Option<&GivenAddresses>,
) -> Result<Mac> {
    if let Some(mac) = given.and_then(|given| given.mac) {
        return Ok(mac);
    }
    let chosen = &endpoint.settings.mac_address;
    if !chosen.is_empty() {
        let is_unicast = |mac: &Mac| mac.0[0] & 1 == 0;
        let bad = || Error::invalid(format!("invalid MAC address: {chosen}"));
        return chosen.get().filter(is_unicast).ok_or_else(bad);
    }
    if state.has_driver_plugin(network) {
        // The plugin's interface has its own.
        return Ok(endpoint.mac);
    }
    // The MAC contains only the last bits of an IPv6 address. They are unique on the link only if the network is managed: else,
    // another network on the same link could use them too.
    let ipv6 = endpoint.ipv6.filter(|_| state.is_managed(network));
    let address = endpoint.ipv4.or(ipv6).map(|address| address.addr());
    Ok(endpoint_mac(address, &endpoint.id))
}

/// Returns the interface name that the user chose, or the first free one of `eth0`, `eth1` and so on.
fn interface_name(
    sandbox: &Sandbox,
    network: &Network,
    settings: &EndpointSettings,
) -> Result<String> {
    let is_used = |name: &str| sandbox.has_interface(name);
    if let Some(name) = interface_options::interface_name(settings) {
        let name = interface_options::check_interface_name(name)?;
        return match is_used(name) {
            false => Ok(name.to_owned()),
            true => Err(Error::conflict(format!(
                "error renaming interface to {name:?}: file exists"
            ))),
        };
    }
    let prefix = match sandbox.spec.role {
        Role::Own | Role::Anchor | Role::HostSide => {
            network.option(INTERFACE_PREFIX).unwrap_or("eth")
        }
        // Docker also takes the first free number. If it counts differently, `describe` corrects the name.
        Role::Borrowed { .. } => "mesh",
        Role::Host => "overlay",
    };
    let mut names = (0..).map(|i: u32| format!("{prefix}{i}"));
    names
        .find(|name| !is_used(name))
        .ok_or_else(|| Error::system("no interface name is free"))
}

/// Adds an endpoint on `docker_gwbridge` if the sandbox gets no default route without it, or else removes it.
pub(crate) fn settle_gateway_endpoint(state: &mut State, sandbox: &mut Sandbox) -> Result<()> {
    if !state.needs_gateway_bridge(sandbox) {
        sandbox.endpoints.retain(|e| !e.is_gateway);
    } else if !sandbox.endpoints.iter().any(|e| e.is_gateway) {
        let bridge = state.resolve(GATEWAY_BRIDGE)?.clone();
        if sandbox.endpoint_on(&bridge.id).is_none() {
            let settings = EndpointSettings::default();
            let mut endpoint = new_endpoint(state, sandbox, &bridge, settings, None, &[])?;
            endpoint.is_gateway = true;
            endpoint.names.clear();
            sandbox.endpoints.push(endpoint);
        }
    }
    Ok(())
}
