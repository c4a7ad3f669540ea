//! The policy filter of an endpoint on this host, and its rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use netstate::{FilteredEndpoint, Ns, PolicyFilter, Ports, Proof, Row};
use peers::{Identity, ServicePort};
use policy::{Group, Rules, group, id};

use super::ingress::direct_ports;
use crate::model::{Endpoint, Filtering, Network, Sandbox};
use crate::state::{Description, State, policy_of};

const PROTOCOLS: [(&str, u8); 3] = [("tcp", 6), ("udp", 17), ("sctp", 132)];
const ICMP: u8 = 1;

/// An endpoint on any host, or a service's address.
#[derive(Clone)]
pub(crate) struct Known {
    pub description: Description,
    pub network: Arc<Network>,
    pub addresses: Vec<IpAddr>,
    /// The routing mesh's packets still have the published port, and rules are about the one that
    /// the task listens on.
    pub published: Box<[ServicePort]>,
    pub(super) group: u64,
    pub(super) proof: Proof,
}

impl Known {
    pub fn identity(&self) -> Arc<Identity> {
        self.description.identity()
    }

    /// The port that a packet to this one ends at.
    pub fn target(&self, protocol: u8, port: u16) -> u16 {
        let mut published = self.published.iter();
        published
            .find(|p| p.published == port && number(p) == protocol)
            .map_or(port, |p| p.target)
    }
}

/// Returns the published ports that a task translates after they have passed an endpoint's filter.
pub(super) fn translated_ports(sandbox: &Sandbox, endpoint: &Endpoint) -> Vec<ServicePort> {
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

pub(super) fn stamp(endpoint: &str) -> u16 {
    (id(&[endpoint]) as u16).max(1)
}

/// Rules that only list subnets.
pub(super) fn addresses(id: u64, subnets: impl Iterator<Item = IpNet>) -> PolicyFilter {
    let subnets = subnets
        .map(|subnet| (subnet.trunc(), BTreeSet::new()))
        .collect();
    PolicyFilter::Rules {
        id,
        subnets,
        groups: BTreeMap::new(),
    }
}

/// The rules of one direction. Endpoints with the same rules share them.
pub(super) struct RuleSet {
    pub id: u64,
    pub rules: Rules,
    subnets: BTreeMap<IpNet, BTreeSet<Ports>>,
    /// The ports that the rules allow to the network's groups.
    pub groups: BTreeMap<u64, BTreeSet<Ports>>,
}

impl RuleSet {
    pub fn owner(&self) -> String {
        format!("guard/rules/{}", self.id)
    }

    pub fn rows(&self) -> Vec<Row> {
        let rules = PolicyFilter::Rules {
            id: self.id,
            subnets: self.subnets.clone(),
            groups: self
                .groups
                .clone()
                .into_iter()
                .chain(self.rules.by_pattern())
                .collect(),
        };
        vec![rules.into()]
    }

    /// Applies the rules to the `changed` groups, of which those in `present` exist. Returns whether
    /// the rows have changed.
    pub fn update_groups(
        &mut self,
        changed: &BTreeSet<u64>,
        present: &BTreeMap<u64, Group<'_>>,
    ) -> bool {
        let mut allowed = self.rules.by_group(present);
        let mut differs = false;
        for group in changed {
            let ports = allowed.remove(group);
            differs |= self.groups.remove(group) != ports;
            self.groups.extend(ports.map(|ports| (*group, ports)));
        }
        differs
    }
}

/// The settings that all filters and members of a network depend on.
pub(super) struct FilteredNetwork {
    pub network: Arc<Network>,
    pub filtering: Filtering,
    /// This host's tunnel address.
    pub vtep: Option<IpAddr>,
    ns: Ns,
}

impl FilteredNetwork {
    pub fn new(state: &State, network: &str, filtering: Filtering) -> Option<Self> {
        let network = state.network(network).ok()?;
        Some(Self {
            ns: state.filtered_ns(network)?,
            network: Arc::new(network.clone()),
            filtering,
            vtep: state.host.vtep,
        })
    }

    pub fn known(
        &self,
        description: Description,
        addresses: impl Iterator<Item = IpAddr>,
        proof: Proof,
    ) -> Known {
        Known {
            group: group(&description.identity()),
            description,
            network: self.network.clone(),
            addresses: addresses.collect(),
            published: Box::default(),
            proof,
        }
    }

    pub fn stamp(&self, state: &State, endpoint: &Endpoint) -> Option<u16> {
        let stamps = self.filtering > Filtering::Watch
            && state.is_on_demand(&self.network)
            && !self.network.is_transit();
        stamps.then(|| stamp(&endpoint.id))
    }

    /// Returns the rows of an endpoint's filter, and the rules that it uses, without their groups.
    pub fn filter(
        &self,
        state: &State,
        sandbox: &Sandbox,
        endpoint: &Endpoint,
    ) -> (Vec<Row>, Vec<RuleSet>) {
        let own = id(&[&endpoint.id]);
        let policy = policy_of(state, sandbox, &self.network);
        let mode = Filtering::of(policy.protection()).map(Filtering::mode);
        let stack = state.identity(sandbox).stack;
        let translated = translated_ports(sandbox, endpoint);
        let published = self.network.is_transit().then_some(&translated[..]);
        let incoming = policy
            .from
            .map(|rules| self.rules(rules, &stack, published));
        let outgoing = policy
            .to
            .map(|rules| rules.naming_services(&self.network.border()));
        let outgoing = outgoing.map(|rules| self.rules(rules, &stack, None));
        let filter = FilteredEndpoint {
            ns: self.ns.clone(),
            link: endpoint.veth(),
            container: sandbox.ns(),
            id: own,
            network: id(&[&self.network.id]),
            mac: endpoint.mac,
            addresses: endpoint.ips().collect(),
            virtual_ips: endpoint.virtual_ips().collect(),
            stamp: self.stamp(state, endpoint),
            incoming: incoming.as_ref().map(|rules| rules.id),
            outgoing: outgoing.as_ref().map(|rules| rules.id),
            mode: mode.unwrap_or_default(),
            source_mode: self.filtering.mode(),
        };
        let further = endpoint
            .virtual_ips()
            .map(IpNet::from)
            .chain(policy.addresses);
        let rows = vec![
            addresses(own, further).into(),
            PolicyFilter::Endpoint(filter).into(),
        ];
        (rows, incoming.into_iter().chain(outgoing).collect())
    }

    fn rules(&self, rules: Rules, stack: &str, published: Option<&[ServicePort]>) -> RuleSet {
        // The same text must not name services in the rules for incoming connections.
        let direction = if rules.has_service_subnets() {
            " to"
        } else {
            ""
        };
        let id = id(&[
            &self.network.id,
            &rules.to_string(),
            stack,
            &format!("{published:?}{direction}"),
        ]);
        let mut subnets = rules.by_subnet(&self.network.border());
        if let Some(published) = published {
            if self.network.ingress {
                for pool in &self.network.pools {
                    subnets.extend(rules.behind_nat(pool.subnet.trunc()));
                }
            }
            for ports in subnets.values_mut() {
                let mut open = as_published(ports, published);
                // `docker_gwbridge` also brings packets to the task's own ports.
                if !self.network.ingress {
                    open.extend(without_published(ports, published));
                }
                *ports = open;
            }
        }
        RuleSet {
            id,
            rules,
            subnets,
            groups: BTreeMap::new(),
        }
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
