//! Names of endpoints: what resolvers answer, and what other hosts are told.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use dns::Zone;
use engine_types::id;
use peers::{LocalEndpoint, LocalEndpoints, NameRecord};

use super::State;
use crate::driver::Capability;
use crate::model::{Endpoint, GATEWAY_BRIDGE, Network, Sandbox, SandboxSpec, Scope};

/// Container name, aliases, short id and host name, each once (moby, daemon/container_operations.go).
pub(crate) fn dns_names(spec: &SandboxSpec, aliases: Option<&[String]>) -> Vec<String> {
    let short = id::short(&spec.container_id);
    let aliases = aliases.unwrap_or_default().iter().map(String::as_str);
    let all = std::iter::once(spec.name()).chain(aliases);
    let mut names: Vec<String> = Vec::new();
    for name in all.chain([short, spec.hostname.as_str()]) {
        if !name.is_empty() && !names.iter().any(|n| n == name) {
            names.push(name.to_owned());
        }
    }
    names
}

impl State {
    /// Whether containers find each other by name on this network: not on the predefined ones.
    pub fn has_names(&self, network: &Network) -> bool {
        let addresses = self.capability(network).is_some_and(|c| c.addresses);
        addresses && !network.is_predefined() && network.name != GATEWAY_BRIDGE
    }

    pub fn needs_resolver(&self, sandbox: &Sandbox) -> bool {
        let mut networks = sandbox.endpoints.iter().map(|e| self.network(&e.network));
        let may_have_one = sandbox.ns().is_some() && !sandbox.is_ingress();
        may_have_one && networks.any(|n| n.is_ok_and(|n| self.has_names(n)))
    }

    /// The names of an endpoint of this host, as long as its container can be found by them.
    pub fn name_record(&self, sandbox: &Sandbox, endpoint: &Endpoint) -> Option<NameRecord> {
        if !sandbox.active || endpoint.is_gateway {
            return None;
        }
        let (name, others) = endpoint.names.split_first()?;
        let service = endpoint.service.clone().unwrap_or_default();
        let on_ingress = !service.ingress_ports.is_empty();
        // Without a default route, a task cannot answer clients of the routing mesh.
        let can_answer =
            |ip: &IpAddr| !on_ingress || self.gateway_of(sandbox, ip.is_ipv6()).is_some();
        let mut addresses = endpoint.ips().filter(|ip| ip.is_ipv4() || can_answer(ip));
        Some(NameRecord {
            name: name.clone(),
            task_aliases: others.to_vec(),
            address: Some(addresses.next()?),
            address_v6: addresses.next(),
            direct: endpoint.virtual_ips().next().is_some()
                && (self.host.egress_chains || !on_ingress),
            zone: self.zone.clone(),
            service,
        })
    }

    /// Rebuilds the zone of a network. An unchanged zone stays the same object.
    pub fn refresh_zone(&self, network: &str) {
        if let Some(entry) = self.networks.get(network) {
            let zone = self.build_zone(&entry.network);
            if **entry.zone.load() != zone {
                entry.zone.store(Arc::new(zone));
            }
        }
    }

    fn build_zone(&self, network: &Network) -> Zone {
        let mut zone = Zone::default();
        if network.ingress {
            return zone;
        }
        zone.network = network.name.clone();
        let local = self.local_tasks(&network.id);
        let mut reachable = BTreeMap::<IpAddr, bool>::new();
        let mut virtual_ip = |record: &NameRecord, task: IpAddr| {
            let address = record.service.virtual_ip_like(task)?;
            let reachable = reachable.entry(address).or_insert_with(|| {
                let service = self.service_at(&network.id, &local, address);
                service.is_some_and(|service| self.reaches(&service))
            });
            reachable.then_some(address)
        };
        for (sandbox, endpoint) in local.endpoints.values() {
            if let Some(record) = self.name_record(sandbox, endpoint) {
                add_names(&mut zone, &record, |task| virtual_ip(&record, task));
            }
        }
        let remote = self.remote.get(&network.id);
        let remote = remote.into_iter().flat_map(|remote| remote.names());
        for (_, record) in remote.filter(|(id, _)| !local.has(id)) {
            add_names(&mut zone, record, |task| virtual_ip(record, task));
        }
        zone
    }

    /// This host's endpoints, as announced to other hosts.
    pub fn local_endpoints(&self) -> LocalEndpoints {
        let shared = self.all_networks().filter(|n| self.is_shared(n));
        let shared: BTreeMap<&str, Capability> = shared
            .filter_map(|n| {
                let capability = self.capability(n).filter(|c| c.multi_host)?;
                Some((n.id.as_str(), capability))
            })
            .collect();
        let mut all = LocalEndpoints::default();
        for sandbox in self.sandboxes.values() {
            for endpoint in &sandbox.endpoints {
                let mut addresses = endpoint.addresses();
                let capability = shared.get(endpoint.network.as_str());
                let (Some(address), Some(capability)) = (addresses.next(), capability) else {
                    continue;
                };
                let endpoints = all.networks.entry(endpoint.network.clone()).or_default();
                endpoints.insert(
                    endpoint.id.clone(),
                    LocalEndpoint {
                        address,
                        address_v6: addresses.next(),
                        mac: endpoint.mac,
                        tunnelled: capability.scope == Scope::Swarm,
                        docker_esp: self.host.docker_esp,
                        record: self.name_record(sandbox, endpoint),
                    },
                );
            }
        }
        all
    }
}

/// Adds an endpoint's names to a zone. `virtual_ip` returns the address that its service's name resolves to instead of the
/// task's.
fn add_names(
    zone: &mut Zone,
    record: &NameRecord,
    mut virtual_ip: impl FnMut(IpAddr) -> Option<IpAddr>,
) {
    let service = &record.service;
    let names = std::iter::once(&record.name).chain(&record.task_aliases);
    let mut own: Vec<String> = names.map(|n| n.to_lowercase()).collect();
    let mut shared = Vec::new();
    if !service.name.is_empty() {
        let names = std::iter::once(&service.name).chain(&service.aliases);
        shared.extend(names.map(|n| n.to_lowercase()).filter(|n| !n.is_empty()));
        own.extend(shared.iter().map(|name| format!("tasks.{name}")));
    }
    let mut add = |names: &[String], address: IpAddr| {
        for name in names.iter().filter(|n| !n.is_empty()) {
            zone.names.entry(name.clone()).or_default().insert(address);
        }
    };
    for address in record.addresses() {
        add(&own, address);
        add(&shared, virtual_ip(address).unwrap_or(address));
        let pointer = zone.reverse.entry(address);
        pointer.or_insert_with(|| record.name.clone());
    }
}
