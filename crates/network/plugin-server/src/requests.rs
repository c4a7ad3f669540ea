//! Converts requests to the networks, endpoints and ports of `cnm`'s model, and validates them.

use cnm::model::{Endpoint, Network, Pool, Publish, endpoint_mac};
use cnm::ports::merge_ports;
use engine_types::{Error, Result};
use ipnet::IpNet;
use netstate::Mac;
use serde::Deserialize as _;
use serde_json::{Map, Value};

use plugin_client::options::{self, ENABLE_IPV4, ENABLE_IPV6, GENERIC, INTERNAL, PORTMAP};
use plugin_client::parse_assigned;
use plugin_client::wire::network::{
    CreateEndpoint, CreateNetwork, CreatedEndpoint, IpamData, PortBinding,
};
use plugin_client::wire::readable;

/// Validates an id, which is also used as a file name. Docker's have 64 hexadecimal digits, the swarm's 25 digits and
/// letters.
pub fn check_id(text: &str) -> Result<String> {
    let is_valid =
        (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric());
    let invalid = || Error::invalid(format!("{:?} is not an id", readable(text)));
    is_valid.then(|| text.to_string()).ok_or_else(invalid)
}

pub fn network(request: &CreateNetwork) -> Result<Network> {
    let mut network = network_from_options(&request.options)?;
    network.id = check_id(&request.network)?;
    let pools = request.ipv4.iter().chain(&request.ipv6).map(pool);
    let pools: Vec<Option<Pool>> = pools.collect::<Result<_>>()?;
    network.pools = pools.into_iter().flatten().collect();
    let has = |v6| {
        network
            .pools
            .iter()
            .any(|p| p.subnet.addr().is_ipv6() == v6)
    };
    (network.enable_ipv4, network.enable_ipv6) = (has(false), has(true));
    Ok(network)
}

/// Creates a network from its options, without address pools.
pub fn network_from_options(options: &Map<String, Value>) -> Result<Network> {
    let flag = |key: &str, default| options.get(key).and_then(Value::as_bool).unwrap_or(default);
    let mut network = Network {
        driver: "bridge".into(),
        internal: flag(INTERNAL, false),
        enable_ipv4: flag(ENABLE_IPV4, true),
        enable_ipv6: flag(ENABLE_IPV6, false),
        ..Network::default()
    };
    let own = options.get(GENERIC).and_then(Value::as_object);
    for (key, value) in own.into_iter().flatten() {
        let invalid = || Error::invalid(format!("option {:?} is not a string", readable(key)));
        let value = value.as_str().ok_or_else(invalid)?;
        network.options.insert(key.clone(), value.to_string());
    }
    Ok(network)
}

/// Reads a pool. Returns `None` for the pool of all addresses, which engines send for networks without IPAM.
fn pool(data: &IpamData) -> Result<Option<Pool>> {
    let net = |text: &str| {
        let invalid = |_| Error::invalid(format!("{:?} is not a subnet", readable(text)));
        text.parse::<IpNet>().map_err(invalid)
    };
    if data.pool.is_empty() {
        return Ok(None);
    }
    let subnet = net(&data.pool)?.trunc();
    if subnet.prefix_len() == 0 {
        return Ok(None);
    }
    let address = |text: &str| {
        let ip = net(text)?.addr();
        let invalid = || Error::invalid(format!("{ip} is not in the subnet {subnet}"));
        subnet.contains(&ip).then_some(ip).ok_or_else(invalid)
    };
    let gateway = match data.gateway.as_str() {
        "" => None,
        text => Some(address(text)?),
    };
    let aux = data.aux_addresses.iter();
    Ok(Some(Pool {
        subnet,
        range: None,
        gateway,
        aux: aux
            .map(|(name, text)| Ok((name.clone(), address(text)?)))
            .collect::<Result<_>>()?,
        vni: None,
        id: None,
    }))
}

/// Returns the endpoint, and its MAC address if the engine did not choose it and has to be told.
pub fn endpoint(request: &CreateEndpoint, network: &Network) -> Result<(Endpoint, Option<Mac>)> {
    let id = check_id(&request.endpoint)?;
    let requested = parse_assigned(CreatedEndpoint {
        interface: request.interface.clone(),
    });
    let requested = requested.map_err(Error::invalid)?;
    let addresses = requested.ipv4.into_iter().chain(requested.ipv6);
    for ip in addresses.map(|a: IpNet| a.addr()) {
        if network.pool_of(&ip).is_none() {
            return Err(Error::invalid(format!(
                "{ip} is not in a subnet of network {}",
                network.id
            )));
        }
    }
    let mac = requested
        .mac
        .unwrap_or_else(|| endpoint_mac(requested.ipv4.map(|a| a.addr()), &id));
    let endpoint = Endpoint {
        ifname: format!("vetc{id:.7}"),
        network: network.id.clone(),
        mac,
        ipv4: requested.ipv4,
        ipv6: requested.ipv6,
        settings: Default::default(),
        service: None,
        names: Vec::new(),
        is_gateway: false,
        has_conntrack_zones: false,
        is_down: false,
        attached: false,
        joined: None,
        id,
    };
    Ok((endpoint, requested.mac.is_none().then_some(mac)))
}

/// Reads the ports to publish.
pub fn ports(options: &Map<String, Value>) -> Result<Vec<Publish>> {
    let invalid = |e| Error::invalid(format!("invalid {PORTMAP}: {e}"));
    let bindings = match options.get(PORTMAP) {
        None => Vec::new(),
        Some(bindings) => Option::<Vec<PortBinding>>::deserialize(bindings)
            .map_err(invalid)?
            .unwrap_or_default(),
    };
    let publish = |binding: PortBinding| {
        let unknown = || Error::invalid(format!("invalid proto: {}", binding.protocol));
        let protocol = options::protocol_name(binding.protocol).ok_or_else(unknown)?;
        if binding.port == 0 {
            return Err(Error::invalid("container port 0 cannot be published"));
        }
        Ok(Publish {
            protocol: protocol.to_string(),
            target: binding.port,
            count: 1,
            host_ip: binding.host_ip,
            host: match (binding.host_port, binding.host_port_end) {
                (0, _) => None,
                (first, last) => Some((first, last.max(first))),
            },
        })
    };
    let all: Vec<Publish> = bindings.into_iter().map(publish).collect::<Result<_>>()?;
    Ok(merge_ports(all))
}
