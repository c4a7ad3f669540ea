//! The policy filters of a network: one for each endpoint on this host, their rules, and the owners
//! of all addresses.
//!
//! The owners of these rows begin with `guard/`. Drift reports show them, so the prefix stays.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use netstate::{FilteredEndpoint, Mac, Ns, PolicyFilter, Ports, Proof};
use peers::{Identity, ServicePort};
use policy::{Border, Rules, group, id};

use super::Rows;
use super::ingress::direct_ports;
use crate::model::{Endpoint, Filtering, Network, Sandbox};
use crate::state::{State, policy_of};

const PROTOCOLS: [(&str, u8); 3] = [("tcp", 6), ("udp", 17), ("sctp", 132)];
const ICMP: u8 = 1;

#[derive(Default)]
pub(crate) struct NetworkFilters {
    pub rows: Rows,
    /// Endpoints and services, by the ids that filters report.
    pub known: BTreeMap<u64, Known>,
}

/// An endpoint on any host, or a service's address.
#[derive(Clone)]
pub(crate) struct Known {
    pub identity: Arc<Identity>,
    pub network: Arc<Network>,
    pub addresses: Vec<IpAddr>,
    /// The routing mesh's packets still have the published port, and rules are about the one that
    /// the task listens on.
    pub published: Vec<ServicePort>,
    proof: Proof,
}

impl Known {
    /// The port that a packet to this one ends at.
    pub fn target(&self, protocol: u8, port: u16) -> u16 {
        let mut published = self.published.iter();
        published
            .find(|p| p.published == port && number(p) == protocol)
            .map_or(port, |p| p.target)
    }
}

/// Returns the published ports that a task translates after they have passed an endpoint's filter.
fn translated_ports(sandbox: &Sandbox, endpoint: &Endpoint) -> Vec<ServicePort> {
    if endpoint.is_gateway {
        return direct_ports(sandbox).cloned().collect();
    }
    let service = endpoint.service.iter();
    service
        .flat_map(|service| service.ingress_ports.clone())
        .collect()
}

fn number(port: &ServicePort) -> u8 {
    let found = PROTOCOLS.iter().find(|(name, _)| *name == port.protocol);
    found.map_or(0, |(_, number)| *number)
}

/// Returns the container and the endpoint whose filter this owner of rows is.
pub(crate) fn endpoint_owner(owner: &str) -> Option<(&str, &str)> {
    owner.strip_prefix("guard/endpoint/")?.split_once('/')
}

fn stamp(endpoint: &str) -> u16 {
    (id(&[endpoint]) as u16).max(1)
}

/// Returns the filters of a network. `former` has the endpoints that were known until now: a task
/// on one of Docker's nodes withdraws its names before it stops, and keeps its rights.
pub(crate) fn network_filters(
    state: &State,
    network: &Network,
    filtering: Filtering,
    former: &BTreeMap<u64, Known>,
) -> NetworkFilters {
    let Some(ns) = state.filtered_ns(network) else {
        return NetworkFilters::default();
    };
    let shared = Arc::new(network.clone());
    let mut builder = Builder {
        state,
        network: &shared,
        filtering,
        ns,
        border: network.border(),
        filters: NetworkFilters::default(),
    };
    if !network.is_transit() {
        builder.add_remote(former);
        builder.add_services();
    }
    // Local endpoints come last, because an address that is in use on this host belongs to nobody
    // else.
    let local = state
        .endpoints_on(&network.id)
        .filter(|(sandbox, _)| !sandbox.is_ingress());
    let local: Vec<_> = local.collect();
    local
        .iter()
        .for_each(|(sandbox, endpoint)| builder.add_local(sandbox, endpoint));
    let identities: Vec<_> = builder
        .filters
        .known
        .values()
        .map(|known| known.identity.clone())
        .collect();
    let mut groups = BTreeMap::new();
    if !network.is_transit() {
        for identity in &identities {
            groups.insert(group(identity), &**identity);
        }
    }
    for (sandbox, endpoint) in &local {
        builder.add_filter(sandbox, endpoint, &groups);
    }
    let on_link = addresses(
        id(&[&network.id]),
        network.pools.iter().map(|pool| pool.subnet),
    );
    builder.filters.rows.insert(
        format!("guard/network/{}", network.id),
        vec![on_link.into()],
    );
    builder.filters
}

/// Rules that only list subnets.
fn addresses(id: u64, subnets: impl Iterator<Item = IpNet>) -> PolicyFilter {
    let subnets = subnets
        .map(|subnet| (subnet.trunc(), BTreeSet::new()))
        .collect();
    PolicyFilter::Rules {
        id,
        subnets,
        groups: BTreeMap::new(),
    }
}

struct Builder<'a> {
    state: &'a State,
    network: &'a Arc<Network>,
    filtering: Filtering,
    ns: Ns,
    border: Border,
    filters: NetworkFilters,
}

impl Builder<'_> {
    fn add(&mut self, id: u64, known: Known) {
        let network = &self.network.id;
        if !self.network.is_transit() {
            for &address in &known.addresses {
                let member = PolicyFilter::Member {
                    network: policy::id(&[network]),
                    address,
                    id,
                    group: group(&known.identity),
                    proof: known.proof,
                };
                self.filters.rows.insert(
                    format!("guard/member/{network}/{address}"),
                    vec![member.into()],
                );
            }
        }
        self.filters.known.insert(id, known);
    }

    fn known(
        &self,
        identity: Arc<Identity>,
        addresses: impl Iterator<Item = IpAddr>,
        proof: Proof,
    ) -> Known {
        Known {
            identity,
            network: self.network.clone(),
            addresses: addresses.collect(),
            published: Vec::new(),
            proof,
        }
    }

    fn add_remote(&mut self, former: &BTreeMap<u64, Known>) {
        let state = self.state;
        let network = &self.network.id;
        let Some(remote) = state.remote.get(network) else {
            return;
        };
        for (endpoint, peer) in remote
            .peers
            .iter()
            .filter(|(_, peer)| Some(peer.vtep) != state.host.vtep)
        {
            let id = id(&[endpoint]);
            let identity = state.remote_identity(network, endpoint);
            let identity = identity
                .or_else(|| Some(former.get(&id)?.identity.clone()))
                .unwrap_or_default();
            let proof = if identity.stamps {
                Proof::Stamp(stamp(endpoint))
            } else {
                Proof::None
            };
            let owned = peer
                .destinations
                .iter()
                .filter(|to| remote.peers.owner(**to) == Some(endpoint));
            self.add(id, self.known(identity, owned.map(IpNet::addr), proof));
        }
    }

    /// Rules for outgoing connections also apply to packets that keep a service's address until they reach a task.
    fn add_services(&mut self) {
        let state = self.state;
        let network = &self.network.id;
        let remote = state
            .remote
            .get(network)
            .into_iter()
            .flat_map(|remote| remote.names().values());
        let local = state
            .endpoints_on(network)
            .filter_map(|(_, endpoint)| endpoint.service.as_ref());
        let services: BTreeMap<_, _> = remote
            .map(|record| &*record.service)
            .chain(local)
            .map(|service| (&service.name, service))
            .collect();
        for service in services
            .into_values()
            .filter(|service| service.virtual_ips().next().is_some())
        {
            let identity = Identity {
                service: service.name.clone(),
                is_task: true,
                ..Identity::default()
            };
            // No frame has this sender: packets from the address have no rights.
            let proof = Proof::Mac(Mac([0xff; 6]));
            self.add(
                group(&identity),
                self.known(Arc::new(identity), service.virtual_ips(), proof),
            );
        }
    }

    fn stamp(&self, endpoint: &Endpoint) -> Option<u16> {
        let stamps = self.filtering > Filtering::Watch
            && self.state.is_on_demand(self.network)
            && !self.network.is_transit();
        stamps.then(|| stamp(&endpoint.id))
    }

    fn add_local(&mut self, sandbox: &Sandbox, endpoint: &Endpoint) {
        let proof = self
            .stamp(endpoint)
            .map_or(Proof::Mac(endpoint.mac), Proof::Stamp);
        let known = Known {
            published: translated_ports(sandbox, endpoint),
            ..self.known(
                Arc::new(self.state.identity(sandbox)),
                endpoint.ips(),
                proof,
            )
        };
        self.add(id(&[&endpoint.id]), known);
    }

    fn add_filter(
        &mut self,
        sandbox: &Sandbox,
        endpoint: &Endpoint,
        groups: &BTreeMap<u64, &Identity>,
    ) {
        let own = id(&[&endpoint.id]);
        let policy = policy_of(sandbox, self.network);
        let stack = self
            .filters
            .known
            .get(&own)
            .map(|known| known.identity.stack.clone())
            .unwrap_or_default();
        let translated = translated_ports(sandbox, endpoint);
        let published = self.network.is_transit().then_some(&translated[..]);
        let filter = FilteredEndpoint {
            ns: self.ns.clone(),
            link: endpoint.veth(),
            id: own,
            network: id(&[&self.network.id]),
            mac: endpoint.mac,
            addresses: endpoint.ips().collect(),
            stamp: self.stamp(endpoint),
            incoming: policy
                .from
                .as_ref()
                .map(|rules| self.add_rules(rules, &stack, published, groups)),
            outgoing: policy
                .to
                .as_ref()
                .map(|rules| self.add_rules(rules, &stack, None, groups)),
            mode: Filtering::of(policy.protection())
                .map(Filtering::mode)
                .unwrap_or_default(),
            source_mode: self.filtering.mode(),
        };
        let further = endpoint
            .virtual_ips()
            .map(IpNet::from)
            .chain(policy.addresses);
        let owner = format!(
            "guard/endpoint/{}/{}",
            sandbox.spec.container_id, endpoint.id
        );
        self.filters.rows.insert(
            owner,
            vec![
                addresses(own, further).into(),
                PolicyFilter::Endpoint(filter).into(),
            ],
        );
    }

    /// Adds rules and returns their id. Endpoints with the same rules share them.
    fn add_rules(
        &mut self,
        rules: &Rules,
        stack: &str,
        published: Option<&[ServicePort]>,
        groups: &BTreeMap<u64, &Identity>,
    ) -> u64 {
        let id = id(&[
            &self.network.id,
            &rules.to_string(),
            stack,
            &format!("{published:?}"),
        ]);
        self.filters
            .rows
            .entry(format!("guard/rules/{id}"))
            .or_insert_with(|| {
                let mut subnets = rules.by_subnet(&self.border);
                if let Some(published) = published {
                    for ports in subnets.values_mut() {
                        let mut open = as_published(ports, published);
                        // `docker_gwbridge` also brings packets to the task's own ports.
                        if !self.network.ingress {
                            open.extend(without_published(ports, published));
                        }
                        *ports = open;
                    }
                }
                vec![
                    PolicyFilter::Rules {
                        id,
                        subnets,
                        groups: rules.by_group(groups),
                    }
                    .into(),
                ]
            });
        id
    }
}

/// Replaces a task's own ports by the published ones that lead to them.
fn as_published(allowed: &BTreeSet<Ports>, published: &[ServicePort]) -> BTreeSet<Ports> {
    let open = published.iter().filter(|port| {
        allowed
            .iter()
            .any(|ports| ports.contains(number(port), port.target))
    });
    let open = open.map(|port| Ports::Range(number(port), port.published, port.published));
    open.chain(
        allowed
            .iter()
            .copied()
            .filter(|ports| ports.contains(ICMP, 0)),
    )
    .collect()
}

/// Removes the numbers of published ports from ranges: packets to them end at other ports.
fn without_published(allowed: &BTreeSet<Ports>, published: &[ServicePort]) -> BTreeSet<Ports> {
    let mut rest = allowed.clone();
    for port in published {
        let taken = port.published;
        for ports in std::mem::take(&mut rest) {
            if let Ports::Range(protocol, first, last) = ports
                && ports.contains(number(port), taken)
            {
                if first < taken {
                    rest.insert(Ports::Range(protocol, first, taken - 1));
                }
                if taken < last {
                    rest.insert(Ports::Range(protocol, taken + 1, last));
                }
            } else {
                rest.insert(ports);
            }
        }
    }
    rest
}
