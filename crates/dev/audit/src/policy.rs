//! Works out what `docs/policies.md` promises for a TCP connection.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::claims::{Labels, Network};
use crate::site::{Sandbox, Site};

const FROM: &str = "pontoon.allow.from";
const TO: &str = "pontoon.allow.to";
const MODE: &str = "pontoon.policy";

/// The order makes `max` mean "or", and `min` mean "and".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Denied,
    Unknown,
    Allowed,
}

impl From<bool> for Verdict {
    fn from(is_allowed: bool) -> Self {
        if is_allowed {
            Self::Allowed
        } else {
            Self::Denied
        }
    }
}

/// Judges a connection between two containers of a network. `to` has the family and the port.
pub fn between(
    site: &Site,
    client: Sandbox,
    server: Sandbox,
    network: &Network,
    to: SocketAddr,
) -> Verdict {
    if client.container.id == server.container.id {
        return Verdict::Allowed;
    }
    let sources = Vec::from_iter(client.address_on(network, to.is_ipv6()));
    let mut targets = Vec::from_iter(server.address_on(network, to.is_ipv6()));
    if let Some(service) = site.service_of(server.container) {
        targets.extend(service.addresses_on(&network.id));
    }
    let outgoing = judge(site, client, TO, &[], to.port(), |who, stack| {
        names(who, stack, server, network, &targets)
    });
    let incoming = judge(site, server, FROM, &[network], to.port(), |who, stack| {
        names(who, stack, client, network, &sources)
    });
    outgoing.min(incoming)
}

/// Judges a connection to a published port. `port` is the container's.
pub fn from_outside(site: &Site, server: Sandbox, port: u16) -> Verdict {
    let mut bridges = Vec::new();
    if values(&server.container.config.labels, FROM)
        .next()
        .is_some()
    {
        bridges.extend(server.endpoints().iter().map(|(_, network)| *network));
        bridges.retain(|network| network.driver == "bridge");
    }
    judge(site, server, FROM, &bridges, port, |who, _| {
        // The address that arrives depends on NAT and proxies.
        if subnet(who).is_some() {
            return Verdict::Unknown;
        }
        matches!(who, "any" | "outside").into()
    })
}

/// Applies the rules of a container and of these networks. `matches` gets a rule's WHO and stack.
fn judge(
    site: &Site,
    owner: Sandbox,
    key: &str,
    networks: &[&Network],
    port: u16,
    matches: impl Fn(&str, Option<&String>) -> Verdict,
) -> Verdict {
    let container = owner.container;
    if container.task_id().is_some() && site.service_of(container).is_none() {
        return Verdict::Unknown;
    }
    let labels = &container.config.labels;
    let mut policies = Vec::from_iter(values(labels, key).map(|text| (text, stack_of(labels))));
    for network in networks {
        let stack = stack_of(&network.labels);
        policies.extend(values(&network.options, key).map(|text| (text, stack)));
    }
    if policies.is_empty() {
        return Verdict::Allowed;
    }
    let mut verdict = without_a_rule(owner);
    for (text, stack) in policies {
        for rule in text.split([';', '\n']) {
            let (peers, ports) = rule.split_once(" on ").unwrap_or((rule, "0-65535"));
            if ports.split(',').any(|range| has_tcp_port(range, port)) {
                for who in peers.split(',') {
                    verdict = verdict.max(matches(who.trim(), stack));
                }
            }
        }
    }
    verdict
}

/// Returns the verdict of a container's policy for a connection that no rule allows.
fn without_a_rule(owner: Sandbox) -> Verdict {
    let mut networks = Vec::from_iter(owner.endpoints().iter().map(|(_, network)| *network));
    networks.retain(|network| !network.ingress);
    let is_off_mesh =
        owner.node.beside_docker && networks.iter().all(|network| network.driver != "overlay");
    if !owner.node.is_pontoon() || is_off_mesh {
        return Verdict::Unknown;
    }
    if let Some(mode) = owner.container.config.labels.get(MODE) {
        return (mode == "audit").into();
    }
    let audits = |network: &&Network| network.options.get(MODE).is_some_and(|m| m == "audit");
    if !networks.iter().any(audits) {
        Verdict::Denied
    } else if networks.iter().all(audits) {
        Verdict::Allowed
    } else {
        Verdict::Unknown
    }
}

/// Whether a rule's WHO means this container, which has these addresses.
fn names(
    who: &str,
    stack: Option<&String>,
    peer: Sandbox,
    network: &Network,
    addresses: &[IpAddr],
) -> Verdict {
    if let Some(subnet) = subnet(who) {
        return addresses.iter().any(|own| subnet.contains(own)).into();
    }
    let container = peer.container;
    let labels = &container.config.labels;
    match who.split_once(' ') {
        None => (who == "any").into(),
        Some(_) if peer.node.beside_docker && network.driver != "overlay" => Verdict::Denied,
        Some(("service", name)) => is_service(name, stack, labels).into(),
        Some(("container", name)) => {
            (container.task_id().is_none() && container.name() == name).into()
        }
        Some(("label", label)) if peer.node.is_pontoon() => {
            let mut all = labels.iter().map(|(key, value)| format!("{key}={value}"));
            all.any(|own| own == label).into()
        }
        Some(("host", _)) => Verdict::Denied,
        Some(_) => Verdict::Unknown,
    }
}

/// Whether `service NAME`, written inside this stack, means the container with these labels.
fn is_service(name: &str, stack: Option<&String>, labels: &Labels) -> bool {
    let peer_stack = stack_of(labels);
    let of_swarm = labels.get("com.docker.swarm.service.name");
    let of_compose = peer_stack.zip(labels.get("com.docker.compose.service"));
    let peer = match (of_swarm, of_compose) {
        (Some(service), _) => service.clone(),
        (None, Some((project, service))) => format!("{project}_{service}"),
        (None, None) => return false,
    };
    if let Some(name) = name.strip_prefix('/') {
        peer == name && peer_stack.is_none()
    } else if let Some(stack) = stack {
        peer == format!("{stack}_{name}") || (peer == name && peer_stack.is_some())
    } else {
        peer == name
    }
}

pub fn stack_of(labels: &Labels) -> Option<&String> {
    let project = labels.get("com.docker.compose.project");
    labels.get("com.docker.stack.namespace").or(project)
}

/// Lists the values of `KEY` and of each `KEY.NAME`.
fn values<'a>(labels: &'a Labels, key: &str) -> impl Iterator<Item = &'a String> {
    let found = labels.iter().filter(move |(own, _)| own.starts_with(key));
    found.map(|(_, value)| value)
}

fn has_tcp_port(range: &str, port: u16) -> bool {
    let range = range.trim().trim_end_matches("/tcp");
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse()) else {
        return false;
    };
    (first..=last).contains(&port)
}

/// Parses a subnet or a single address.
pub fn subnet(text: &str) -> Option<IpNet> {
    let address = text.parse::<IpAddr>().map(IpNet::from);
    address.ok().or(text.parse().ok())
}
