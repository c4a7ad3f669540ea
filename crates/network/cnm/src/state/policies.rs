//! The policies of endpoints, and the identities that their rules are about.

use std::net::IpAddr;
use std::sync::Arc;

use engine_types::traffic::Party;
use engine_types::{Error, Result};
use netstate::Ns;
use peers::{Identity, NameRecord, Protection};
use policy::{Labels, Policy, has_policy};

use super::State;
use crate::model::{Filtering, Network, Sandbox};

/// Longer rules are not announced, so that an identity fits into a packet of gossip.
const MAX_ANNOUNCED_RULES: usize = 400;

/// The source of an endpoint's identity.
#[derive(Clone)]
pub(crate) enum Description {
    Identity(Arc<Identity>),
    /// Docker's nodes announce only names, and so do the tasks of a large network without policies.
    Names {
        record: Arc<NameRecord>,
        vtep: IpAddr,
    },
}

impl Description {
    pub fn identity(&self) -> Arc<Identity> {
        match self {
            Self::Identity(identity) => identity.clone(),
            Self::Names { record, vtep } => Arc::new(Identity {
                container: record.name.clone(),
                service: record.service.name.clone(),
                stack: policy::stack_by_aliases(&record.service.name, &record.service.aliases)
                    .into(),
                is_task: !record.service.name.is_empty(),
                node: vtep.to_string(),
                ..Identity::default()
            }),
        }
    }
}

impl From<Identity> for Description {
    fn from(identity: Identity) -> Self {
        Self::Identity(Arc::new(identity))
    }
}

/// A manager that runs Docker accepts any label and option. Those that cannot be read allow nothing.
fn own_policy(sandbox: &Sandbox) -> Policy {
    if !sandbox.spec.has_policy() {
        return Policy::default();
    }
    let labels = sandbox.spec.all_labels();
    Policy::of_labels(&labels).unwrap_or_else(|_| Policy::closed(&labels))
}

fn network_policy(network: &Network) -> Policy {
    if !has_policy(&network.options) {
        return Policy::default();
    }
    Policy::of_network(&network.options, &network.labels)
        .unwrap_or_else(|_| Policy::closed(&network.options))
}

/// The policy of a sandbox's endpoint on a network.
pub(crate) fn policy_of(state: &State, sandbox: &Sandbox, network: &Network) -> Policy {
    let policy = own_policy(sandbox).on(&network_policy(network));
    if !network.is_transit() {
        return policy;
    }
    policy.beside(state.own_networks(sandbox).map(network_policy))
}

/// The policy of a sandbox on links that belong to none of its networks.
pub(crate) fn outside_policy(state: &State, sandbox: &Sandbox) -> Policy {
    own_policy(sandbox).beside(state.own_networks(sandbox).map(network_policy))
}

/// An endpoint as flows name it, without an address.
pub(crate) fn party(identity: &Identity) -> Party {
    Party {
        service: identity.service.clone(),
        stack: identity.stack.clone(),
        container: identity.container.clone(),
        node: identity.node.clone(),
        ..Party::default()
    }
}

impl State {
    /// Returns a sandbox's networks, without those that only lead outside.
    pub fn own_networks<'a>(&'a self, sandbox: &'a Sandbox) -> impl Iterator<Item = &'a Network> {
        let endpoints = sandbox.endpoints.iter();
        let networks = endpoints.filter_map(|endpoint| self.network(&endpoint.network).ok());
        networks.filter(|network| !network.is_transit())
    }

    pub fn filtered_ns(&self, network: &Network) -> Option<Ns> {
        self.driver(network).ok()?.filtered_ns(network)
    }

    /// Checks a network's options, and that the policy in them and in a container's labels can be enforced on it.
    pub fn check_policy(&self, network: &Network, is_protected: bool) -> Result<()> {
        Policy::of_network(&network.options, &network.labels)?;
        let is_needed = has_policy(&network.options) || (is_protected && network.driver != "null");
        if is_needed && self.filtered_ns(network).is_none() {
            return Err(Error::invalid(format!(
                "a policy cannot be enforced on network {}: its driver is {}, and only bridge and overlay support policies",
                network.name, network.driver
            )));
        }
        Ok(())
    }

    /// What the policies on a network need; `None` if there are none.
    pub fn needed_filtering(&self, network: &Network) -> Option<Filtering> {
        let own = self
            .endpoints_on(&network.id)
            .filter(|(sandbox, _)| sandbox.spec.has_policy());
        let own = own.map(|(sandbox, _)| policy_of(self, sandbox, network).protection());
        let remote = self.remote.get(&network.id);
        let all = own.chain(remote.map(|remote| remote.strictest_protection()));
        let mut strictest = network_policy(network).protection();
        for protection in all {
            strictest = strictest.max(protection);
            if strictest == Protection::Enforce {
                break;
            }
        }
        Filtering::of(strictest)
    }

    pub fn identity(&self, sandbox: &Sandbox) -> Identity {
        let identity = policy::identity(sandbox.spec.name(), &sandbox.spec.all_labels());
        Identity {
            node: self.hostname.clone(),
            ..identity
        }
    }

    /// The identity of an endpoint of this host, if other hosts need it.
    pub fn announced_identity(
        &self,
        sandbox: &Sandbox,
        network: &Network,
    ) -> Option<Box<Identity>> {
        let filtering = *self.filtering.get(&network.id)?;
        let own = own_policy(sandbox);
        let rules = own.from.as_ref().map(ToString::to_string);
        let identity = Identity {
            stamps: filtering > Filtering::Watch,
            protection: policy_of(self, sandbox, network).protection(),
            rules: rules.map(|text| {
                if text.len() > MAX_ANNOUNCED_RULES {
                    String::new()
                } else {
                    text
                }
            }),
            ..self.identity(sandbox)
        };
        (!network.is_transit() || identity.protection != Protection::None)
            .then(|| Box::new(identity))
    }

    /// The identity of an endpoint on another host.
    pub fn remote_identity(&self, network: &str, endpoint: &str) -> Option<Arc<Identity>> {
        Some(self.remote_description(network, endpoint)?.identity())
    }

    pub fn remote_description(&self, network: &str, endpoint: &str) -> Option<Description> {
        let remote = self.remote.get(network)?;
        if let Some(identity) = remote.identities.get(endpoint) {
            return Some(Description::Identity(identity.clone()));
        }
        Some(Description::Names {
            record: remote.names().get(endpoint)?.clone(),
            vtep: remote.peers.get(endpoint)?.vtep,
        })
    }

    /// The rules for connections to an endpoint on another host, as far as it has announced them.
    pub fn remote_rules(&self, network: &Network, identity: &Identity) -> Option<Policy> {
        let mut labels = Labels::from([(
            "com.docker.stack.namespace".to_owned(),
            identity.stack.clone(),
        )]);
        labels.extend(
            identity
                .rules
                .clone()
                .map(|rules| (policy::FROM.to_owned(), rules)),
        );
        Some(
            Policy::of_labels(&labels)
                .ok()?
                .on(&network_policy(network)),
        )
    }
}
