//! Names of endpoints: what resolvers answer, and what other hosts are told.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engine_types::id;
use peers::{LocalEndpoint, LocalEndpoints, NameRecord};

use super::State;
use super::service_tracker::ServiceKey;
use crate::model::option::PREFER_HEALTHY;
use crate::model::{Endpoint, GATEWAY_BRIDGE, Network, Role, Sandbox, SandboxSpec, Scope};
use crate::zone::Named;

/// Container name, aliases, short id and host name, each once (moby, daemon/container_operations.go).
pub(crate) fn dns_names(spec: &SandboxSpec, aliases: Option<&[String]>) -> Vec<String> {
    if spec.role == Role::Host {
        return vec![spec.hostname.clone()];
    }
    container_names(
        spec.name(),
        aliases.unwrap_or_default(),
        &spec.container_id,
        &spec.hostname,
    )
}

/// Returns a container's `DNSNames`, in Docker's order.
pub fn container_names(name: &str, aliases: &[String], id: &str, hostname: &str) -> Vec<String> {
    let all = std::iter::once(name).chain(aliases.iter().map(String::as_str));
    let mut names: Vec<String> = Vec::new();
    for name in all.chain([id::short(id), hostname]) {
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
        let may_have_one =
            sandbox.ns().is_some() && !sandbox.is_ingress() && sandbox.spec.role != Role::Anchor;
        let has_names = networks.any(|n| n.is_ok_and(|n| self.has_names(n)));
        let needs_host =
            sandbox.spec.is_cut_off_from_nameservers && self.has_default_route(sandbox);
        may_have_one && (has_names || needs_host || self.name_rules(sandbox).is_some())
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
        let prefers_healthy = |network: &Network| {
            let value = network.option(PREFER_HEALTHY);
            value.and_then(engine_types::syntax::parse_bool) == Some(true)
        };
        let mut aliases = others.to_vec();
        // A task's aliases belong to its service, and the zone derives its stack from them.
        if let Some(project) = sandbox.spec.project()
            && service.name.is_empty()
        {
            let own = endpoint.settings.aliases.iter().flatten();
            aliases.extend(own.map(|alias| dns::project_name(&project, alias)));
        }
        if sandbox.spec.is_unready && self.network(&endpoint.network).is_ok_and(prefers_healthy) {
            aliases = Vec::from_iter(aliases.iter().map(|alias| dns::fallback_name(alias)));
        }
        Some(NameRecord {
            name: name.clone(),
            task_aliases: aliases,
            address: Some(addresses.next()?),
            address_v6: addresses.next(),
            direct: endpoint.virtual_ips().next().is_some()
                && (self.host.egress_chains || !on_ingress),
            is_routed_client: sandbox.spec.is_self_managed,
            zone: self.zone.clone(),
            service: Arc::new(service),
        })
    }

    /// Brings the zone of a network up to date.
    pub fn refresh_zone(&mut self, network: &str) {
        let changes = self.zone_changes(network).unwrap_or_default();
        self.networks.update_zone(network, changes);
    }

    fn zone_changes(&self, network: &str) -> Option<Vec<(Arc<str>, Option<Named>)>> {
        let entry = self
            .networks
            .get(network)
            .filter(|entry| !entry.network.ingress && entry.network.name != GATEWAY_BRIDGE)?;
        if entry.renamed.as_ref().is_some_and(BTreeSet::is_empty) {
            return None;
        }
        let (local, remote) = (self.local_tasks(network), self.remote.get(network));
        let mut endpoints = entry.renamed.clone().unwrap_or_else(|| {
            let remote = remote
                .into_iter()
                .flat_map(|remote| remote.names().keys().cloned());
            local
                .endpoints
                .iter()
                .map(|(_, endpoint)| Arc::from(&*endpoint.id))
                .chain(remote)
                .collect()
        });
        // Without balancing in sockets, a service's address is reached or not depending on all of its tasks.
        let mut unreached = BTreeSet::new();
        if !self.host.socket_balancing && !endpoints.is_empty() {
            for key in self.service_keys(network, &local) {
                let ServiceKey::Address(address) = key else {
                    continue;
                };
                let service = self.service_at(network, &local, address);
                unreached.extend(
                    service
                        .filter(|service| !self.reaches(service))
                        .map(|_| address),
                );
                endpoints.extend(
                    local
                        .of(&key)
                        .iter()
                        .map(|(_, endpoint)| Arc::from(&*endpoint.id)),
                );
                endpoints.extend(
                    remote
                        .into_iter()
                        .flat_map(|r| r.tasks(&key))
                        .map(|(id, _)| id.clone()),
                );
            }
        }
        let changed_here: BTreeMap<_, _> = local
            .endpoints
            .iter()
            .filter(|(_, endpoint)| endpoints.contains(&*endpoint.id))
            .map(|(sandbox, endpoint)| (&*endpoint.id, (sandbox, endpoint)))
            .collect();
        // Nothing answers at a service's address on a plugin's network.
        let is_balanced = !self.has_driver_plugin(&entry.network);
        let named = |id: &str| {
            let record = match changed_here.get(id) {
                Some((sandbox, endpoint)) => {
                    let mut record = self.name_record(sandbox, endpoint)?;
                    if sandbox.spec.role.is_borrowed() {
                        record.task_aliases.push(dns::local_name(&record.name));
                    }
                    Arc::new(record)
                }
                None => remote?.names().get(id)?.clone(),
            };
            let is_reached = |v6| {
                is_balanced
                    && !record
                        .service
                        .virtual_ips()
                        .any(|ip| ip.is_ipv6() == v6 && unreached.contains(&ip))
            };
            Some(Named {
                to_service: [false, true].map(is_reached),
                record,
            })
        };
        Some(
            endpoints
                .into_iter()
                .map(|id| (id.clone(), named(&id)))
                .collect(),
        )
    }

    /// This host's endpoints, as announced to other hosts.
    pub fn local_endpoints(&self) -> LocalEndpoints {
        let mut all = LocalEndpoints::default();
        for sandbox in self.sandboxes.values() {
            self.add_local_endpoints(sandbox, &mut all);
        }
        all
    }

    /// Adds or replaces the endpoints that a sandbox has on shared networks.
    pub fn add_local_endpoints(&self, sandbox: &Sandbox, all: &mut LocalEndpoints) {
        for endpoint in &sandbox.endpoints {
            let network = self
                .network(&endpoint.network)
                .ok()
                .filter(|n| self.is_shared(n));
            let capability = network
                .and_then(|n| self.capability(n))
                .filter(|c| c.multi_host);
            let mut addresses = endpoint.addresses();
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
                    identity: network.and_then(|n| self.announced_identity(sandbox, n)),
                },
            );
        }
    }
}
