//! `GET /pontoon/policies`: the rules that apply to each service and container.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Policies {
    /// Sorted by name. A name is there once for each of its networks.
    pub policies: Vec<EffectivePolicy>,
    /// Nodes that gave no answer: they are down, or run Docker.
    pub silent: Vec<String>,
    /// A swarm's worker knows only its own containers.
    pub is_from_worker: bool,
}

/// The policy of a service or container on one network, with that network's rules and mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EffectivePolicy {
    /// The service's full name, or the name of a container that belongs to no service.
    pub name: String,
    /// The stack or Compose project; empty for none.
    pub stack: String,
    /// Empty for a service that names no network.
    pub network: String,
    /// `enforce`, `audit`, or `open` if there are no rules.
    pub mode: String,
    /// Rules for incoming connections. `None` allows everybody, and an empty list nobody.
    pub from: Option<Vec<Rule>>,
    /// Where it may connect to. `None` allows everything, and an empty list nothing.
    pub to: Option<Vec<Rule>>,
    /// Mistakes in its labels or in the network's options.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Rule {
    /// The rule as it was written: `service app on 6379`.
    pub text: String,
    /// Where it was written: `label pontoon.allow.from`.
    pub origin: String,
    /// The peers in the rule that match nothing on the owner's networks: `service app`.
    pub unmatched: Vec<String>,
}
