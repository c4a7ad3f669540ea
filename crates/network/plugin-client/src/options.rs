//! The `Options` of calls to network drivers, which also contain the published ports. The keys are Docker's.

pub use cnm::model::option::{ENABLE_IPV4, ENABLE_IPV6};
use cnm::model::{Endpoint, Mapping, Network, SandboxSpec};
use engine_types::Base64;
use serde_json::{Map, Value, json};

use crate::wire::network::{PortBinding, TransportPort};

pub const GENERIC: &str = "com.docker.network.generic";
pub const INTERNAL: &str = "com.docker.network.internal";
const DNS_SERVERS: &str = "com.docker.network.endpoint.dnsservers";
const EXPOSED: &str = "com.docker.network.endpoint.exposedports";
pub const PORTMAP: &str = "com.docker.network.portmap";

pub const MAC: &str = "com.docker.network.endpoint.macaddress";

/// Maximum number of port bindings read from a plugin's answer.
const MAX_PORTS: usize = 4096;

pub fn network_options(network: &Network) -> Map<String, Value> {
    let mut options = Map::new();
    options.insert(GENERIC.into(), json!(network.options));
    options.insert(ENABLE_IPV4.into(), network.enable_ipv4.into());
    options.insert(ENABLE_IPV6.into(), network.enable_ipv6.into());
    if network.internal {
        options.insert(INTERNAL.into(), true.into());
    }
    options
}

/// Returns the ports, the name servers, and the endpoint's own options (`--mac-address`, `--driver-opt`).
pub fn endpoint_options(endpoint: &Endpoint, spec: &SandboxSpec) -> Map<String, Value> {
    let mut options = sandbox_options(spec);
    if !spec.dns.is_empty() {
        options.insert(DNS_SERVERS.into(), json!(spec.dns));
    }
    if let Some(mac) = endpoint.settings.mac_address.get() {
        options.insert(MAC.into(), json!(Base64(mac.0.to_vec())));
    }
    let own = endpoint.settings.driver_opts.iter().flatten();
    options.extend(own.map(|(key, value)| (key.clone(), value.as_str().into())));
    options
}

pub fn sandbox_options(spec: &SandboxSpec) -> Map<String, Value> {
    let mut exposed = Vec::new();
    for (protocol, first, last) in &spec.exposed {
        if let Some(proto) = protocol_number(protocol) {
            exposed.extend((*first..=*last).map(|port| TransportPort { proto, port }));
        }
    }
    let mut map = Vec::new();
    for entry in &spec.ports {
        let Some(proto) = protocol_number(&entry.protocol) else {
            continue;
        };
        let (first, last) = entry.host.unwrap_or_default();
        for i in 0..entry.count {
            let port = entry.target.saturating_add(i);
            // Ports in a range are bound one to one. A single port may have a range of host ports to choose from.
            map.push(PortBinding {
                protocol: proto,
                ip: String::new(),
                port,
                host_ip: entry.host_ip.clone(),
                host_port: first.saturating_add(i),
                host_port_end: last.saturating_add(i),
            });
        }
    }
    let mut options = Map::new();
    options.insert(EXPOSED.into(), json!(exposed));
    options.insert(PORTMAP.into(), json!(map));
    options
}

/// Reads `com.docker.network.portmap`. Invalid entries are skipped.
pub fn port_bindings(options: &Map<String, Value>) -> Vec<PortBinding> {
    let all = options.get(PORTMAP).and_then(Value::as_array);
    let all = all.into_iter().flatten().take(MAX_PORTS);
    all.filter_map(|entry| serde_json::from_value(entry.clone()).ok())
        .collect()
}

/// Reads the ports that a plugin reports as published.
pub fn published_ports(info: &Map<String, Value>) -> Vec<Mapping> {
    let read = |b: PortBinding| {
        let any = std::net::Ipv4Addr::UNSPECIFIED.into();
        Some(Mapping {
            protocol: protocol_name(b.protocol)?.to_string(),
            target: b.port,
            host_ip: match b.host_ip.as_str() {
                "" => any,
                text => text.parse().ok()?,
            },
            host_port: Some(Some(b.host_port).filter(|port| *port > 0)?),
            count: 1,
        })
    };
    port_bindings(info).into_iter().filter_map(read).collect()
}

const PROTOCOLS: [(&str, u8); 3] = [("tcp", 6), ("udp", 17), ("sctp", 132)];

pub fn protocol_number(protocol: &str) -> Option<u8> {
    let found = PROTOCOLS.iter().find(|(name, _)| *name == protocol);
    found.map(|(_, number)| *number)
}

pub fn protocol_name(protocol: u8) -> Option<&'static str> {
    let found = PROTOCOLS.iter().find(|(_, number)| *number == protocol);
    found.map(|(name, _)| *name)
}
