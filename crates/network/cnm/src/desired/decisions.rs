//! What policies say to a connection, for a diagnosis.

use std::net::IpAddr;
use std::sync::Arc;

use explain::Decision;
use peers::{Identity, Protection};
use policy::{FROM, Peer, Rules, TO};

use crate::model::Sandbox;
use crate::resolvers::Resolved;
use crate::state::{State, party, policy_of};

/// The decisions of the source's policy and of the destination's, for those that have one.
/// `resolved` has the source's lookups of the address.
pub(crate) fn decisions(
    state: &State,
    source: &Sandbox,
    to: IpAddr,
    resolved: &Resolved,
    protocol: u8,
    port: u16,
) -> Vec<Decision> {
    let mut endpoints = source
        .endpoints
        .iter()
        .filter_map(|e| Some((e, state.network(&e.network).ok()?)));
    let on_network = endpoints.find(|(_, network)| network.pool_of(&to).is_some());
    let Some((endpoint, network)) = on_network.or_else(|| state.gateway_of(source, to.is_ipv6()))
    else {
        return Vec::new();
    };
    let local = state
        .endpoints_on(&network.id)
        .find(|(_, other)| other.has(&to));
    let target = match local {
        Some((sandbox, _)) => {
            let policy = policy_of(state, sandbox, network);
            let identity = Identity {
                protection: policy.protection(),
                ..state.identity(sandbox)
            };
            Some((Arc::new(identity), Some(policy)))
        }
        None => {
            let owner = state
                .remote
                .get(&network.id)
                .and_then(|remote| remote.peers.owner(to.into()));
            let identity = owner.and_then(|owner| state.remote_identity(&network.id, owner));
            identity.map(|identity| (identity.clone(), state.remote_rules(network, &identity)))
        }
    };
    let (own, border) = (state.identity(source), network.border());
    let peer = |address: IpAddr, identity| Peer {
        address,
        identity,
        is_outside: border.is_outside(address.into()),
    };
    let connection = Connection {
        protocol,
        port,
        resolved: target.is_none().then_some(resolved),
    };
    let mut decisions = Vec::new();
    let policy = policy_of(state, source, network);
    if let Some(rules) = &policy.to {
        let server = peer(to, target.as_ref().map(|(identity, _)| &**identity));
        // A rule about a service's address also allows its tasks.
        let as_service = service_address(state, &network.id, to)
            .map(|address| Peer { address, ..server })
            .filter(|service| rules.decide(*service, protocol, port).is_some());
        let server = as_service.unwrap_or(server);
        decisions.push(connection.decide(&own, TO, rules, policy.protection(), server));
    }
    if let (Some((server, policy)), Some(from)) = (&target, endpoint.address(to.is_ipv6()))
        && server.protection != Protection::None
    {
        decisions.extend(match policy {
            Some(policy) => policy.from.as_ref().map(|rules| connection.decide(server, FROM, rules, server.protection, peer(from.addr(), Some(&own)))),
            None => Some(Decision::Unknown(format!(
                "the rules of {} are too long to be known here: on {}, pontoon flows --dropped shows what they drop",
                party(server).name(),
                server.node
            ))),
        });
    }
    decisions
}

/// Returns the address of the service whose task has the address `task`.
fn service_address(state: &State, network: &str, task: IpAddr) -> Option<IpAddr> {
    if let Some((_, local)) = state.endpoints_on(network).find(|(_, e)| e.has(&task)) {
        return local.service.as_ref()?.virtual_ip_like(task);
    }
    let remote = state.remote.get(network)?;
    let record = remote.names().get(remote.peers.owner(task.into())?)?;
    record.service.virtual_ip_like(task)
}

struct Connection<'a> {
    /// The lookups of the server's address. DNS names do not count for a container.
    resolved: Option<&'a Resolved>,
    protocol: u8,
    port: u16,
}

impl Connection<'_> {
    /// Applies the rules that `owner` has in its `label`.
    fn decide(
        &self,
        owner: &Identity,
        label: &str,
        rules: &Rules,
        protection: Protection,
        peer: Peer<'_>,
    ) -> Decision {
        let name = party(owner).name().to_owned();
        let resolved = if peer.is_outside { self.resolved } else { None };
        let by_name = || rules.decide_by_pattern(&resolved?.patterns, self.protocol, self.port);
        if let Some(rule) = rules
            .decide(peer, self.protocol, self.port)
            .or_else(by_name)
        {
            return Decision::Passes(format!("{name} allows it: {rule}"));
        }
        let who = match peer.identity {
            Some(identity) if identity.service.is_empty() => {
                policy::name_container(&identity.container)
            }
            Some(identity) => policy::name_service(identity, &owner.stack),
            None => {
                let domain = resolved
                    .filter(|resolved| !resolved.has_expired)
                    .and_then(|resolved| resolved.names.first());
                domain.cloned().unwrap_or_else(|| peer.address.to_string())
            }
        };
        let (port, hint) = match self.protocol {
            6 => (self.port.to_string(), ""),
            17 => (format!("{}/udp", self.port), ""),
            _ => (
                "icmp".into(),
                "this is about a ping: name a port to try that instead. Or ",
            ),
        };
        let text = format!(
            "{name} has no rule for {who} on {port}: {label} allows {:.200}",
            rules.to_string()
        );
        if protection == Protection::Audit {
            return Decision::Passes(format!("{text}; in audit mode it passes all the same"));
        }
        let advice = format!("{hint}add \"{who} on {port}\" to the label {label} of {name}");
        Decision::Dropped { text, advice }
    }
}
