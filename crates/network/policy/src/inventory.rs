//! Lists the effective rules of services and containers, for `pontoon policy ls`.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::policies::{self as api, EffectivePolicy};
use peers::{Identity, Protection};
use serde::{Deserialize, Serialize};

use crate::identity::{STACK, identity};
use crate::keys::{meant_key, policy_key};
use crate::labels::{Labels, Policy, has_policy};
use crate::mistakes::{has_rules, label_mistakes, network_mistakes, short_name_warnings};
use crate::rules::{Rule, Rules, Who};

/// The containers and networks of one or more hosts. Nodes send it to a manager.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    pub subjects: Vec<Subject>,
    /// The subjects' networks, by id.
    pub networks: BTreeMap<String, ListedNetwork>,
    /// Endpoints on other hosts, each with the id of its network.
    pub peers: Vec<(String, Identity)>,
}

/// A container or a service.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    pub identity: Identity,
    /// The ids of its networks.
    pub networks: Vec<String>,
    /// Warnings that do not follow from its labels.
    pub warnings: Vec<String>,
    labels: Labels,
    image_keys: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedNetwork {
    pub name: String,
    pub options: Labels,
    pub labels: Labels,
}

impl Subject {
    /// Keeps only the labels that concern a policy, because others may be large or secret.
    pub fn new(container: &str, mut labels: Labels, mut image_keys: Vec<String>) -> Self {
        let identity = identity(container, &labels);
        labels.retain(|key, _| policy_key(key).is_some() || meant_key(key).is_some());
        labels.insert(STACK.into(), identity.stack.clone());
        image_keys.retain(|key| policy_key(key).is_some());
        Self {
            identity,
            labels,
            image_keys,
            ..Self::default()
        }
    }

    fn name(&self) -> &str {
        if self.identity.service.is_empty() {
            return &self.identity.container;
        }
        &self.identity.service
    }
}

/// Everything that rules can name on one network.
#[derive(Default)]
struct Members<'a> {
    services: BTreeMap<&'a str, &'a Identity>,
    containers: BTreeSet<&'a str>,
    labels: BTreeSet<u64>,
}

impl<'a> Members<'a> {
    fn add(&mut self, identity: &'a Identity) {
        self.services.insert(&identity.service, identity);
        if !identity.is_task {
            self.containers.insert(&identity.container);
        }
        self.labels.extend(&identity.labels);
    }
}

impl Inventory {
    /// Adds the inventory of another host.
    pub fn merge(&mut self, other: Self) {
        self.subjects.extend(other.subjects);
        self.networks.extend(other.networks);
        self.peers.extend(other.peers);
    }

    /// Returns the policies, sorted by name. Containers of a service share equal entries.
    pub fn policies(&self) -> Vec<EffectivePolicy> {
        let mut members = BTreeMap::<&String, Members<'_>>::new();
        for (network, peer) in &self.peers {
            members.entry(network).or_default().add(peer);
        }
        for subject in &self.subjects {
            for network in &subject.networks {
                members.entry(network).or_default().add(&subject.identity);
            }
        }
        let mut entries = BTreeMap::<EffectivePolicy, BTreeSet<String>>::new();
        for subject in &self.subjects {
            let around = Vec::from_iter(subject.networks.iter().filter_map(|id| members.get(id)));
            for mut entry in self.entries(subject, &around) {
                let warnings = std::mem::take(&mut entry.warnings);
                entries.entry(entry).or_default().extend(warnings);
            }
        }
        let entries = entries
            .into_iter()
            .map(|(entry, warnings)| EffectivePolicy {
                warnings: warnings.into_iter().collect(),
                ..entry
            });
        entries.collect()
    }

    /// Returns an entry for each network of a subject. `around` has these networks' members.
    fn entries(&self, subject: &Subject, around: &[&Members<'_>]) -> Vec<EffectivePolicy> {
        let no_network = ListedNetwork::default();
        let mut networks = Vec::from_iter(
            subject
                .networks
                .iter()
                .filter_map(|id| self.networks.get(id)),
        );
        if networks.is_empty() {
            networks.push(&no_network);
        }
        let network_has_rules = networks.iter().any(|network| has_rules(&network.options));
        let mut warnings = label_mistakes(&subject.labels, &subject.image_keys, network_has_rules);
        warnings.extend_from_slice(&subject.warnings);
        let own = Policy::of_labels(&subject.labels).unwrap_or_else(|error| {
            warnings.push(error.message);
            Policy::closed(&subject.labels)
        });
        let listed =
            |rules: Rules| Vec::from_iter(rules.0.into_iter().map(|rule| list_rule(rule, around)));
        let mut entries = Vec::new();
        for ListedNetwork {
            name,
            options,
            labels,
        } in networks
        {
            let mut warnings = [warnings.clone(), network_mistakes(options, labels)].concat();
            let mut policy = own.clone();
            if has_policy(options) {
                policy = policy.on(
                    &Policy::of_network(options, labels).unwrap_or_else(|error| {
                        warnings.push(error.message);
                        Policy::closed(options)
                    }),
                );
            }
            warnings.extend(short_name_warnings(&policy, |name| {
                find_service(around, name).cloned()
            }));
            let mode = match policy.protection() {
                Protection::None => "open",
                Protection::Audit => "audit",
                Protection::Enforce => "enforce",
            };
            entries.push(EffectivePolicy {
                name: subject.name().into(),
                stack: subject.identity.stack.clone(),
                network: name.clone(),
                mode: mode.into(),
                from: policy.from.map(listed),
                to: policy.to.map(listed),
                warnings,
            });
        }
        entries
    }
}

fn find_service<'a>(around: &[&Members<'a>], name: &str) -> Option<&'a Identity> {
    around
        .iter()
        .find_map(|members| members.services.get(name).copied())
}

fn exists(who: &Who, around: &[&Members<'_>]) -> bool {
    match who {
        Who::Service(name) => [&name.full, &name.written]
            .into_iter()
            .filter_map(|name| find_service(around, name))
            .any(|service| name.matches(service)),
        Who::Container(name) => around
            .iter()
            .any(|members| members.containers.contains(name.as_str())),
        Who::Label(hash) => around.iter().any(|members| members.labels.contains(hash)),
        _ => true,
    }
}

fn list_rule(rule: Rule, around: &[&Members<'_>]) -> api::Rule {
    let mut unmatched = Vec::new();
    // Commas separate the peers, and a service, container or label is written as two words.
    for (who, text) in rule.who.iter().zip(rule.text.split(',')) {
        if !exists(who, around) {
            unmatched.push(Vec::from_iter(text.split_whitespace().take(2)).join(" "));
        }
    }
    api::Rule {
        text: rule.text,
        origin: rule.origin,
        unmatched,
    }
}
