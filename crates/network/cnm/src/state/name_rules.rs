//! Finds a sandbox's rules about DNS names.

use peers::Protection;
use policy::Rules;

use super::{State, policy_of};
use crate::model::Sandbox;
use crate::name_policy::NamePolicy;

impl State {
    /// Returns the sandbox's outgoing rules if they have DNS names, and their mode on the way out.
    pub fn name_rules(&self, sandbox: &Sandbox) -> Option<(Rules, Protection)> {
        if !sandbox.spec.has_policy() {
            return None;
        }
        let network = match self.gateway_of(sandbox, false) {
            Some((_, network)) => network,
            None => self.network(&sandbox.endpoints.first()?.network).ok()?,
        };
        self.filtered_ns(network)?;
        let policy = policy_of(self, sandbox, network);
        let protection = policy.protection();
        let rules = policy.to?;
        let has_names = rules.patterns().next().is_some();
        has_names.then_some((rules, protection))
    }

    /// Puts the result of [`Self::name_rules`] into the form that a resolver needs.
    pub fn name_policy(
        &self,
        sandbox: &Sandbox,
        rules: &Rules,
        protection: Protection,
        search: &[String],
    ) -> NamePolicy {
        let suffix = |domain: &String| format!(".{}", domain.trim_matches('.').to_lowercase());
        let mut names = NamePolicy {
            patterns: rules
                .patterns()
                .map(|(pattern, id)| (pattern.to_owned(), id))
                .collect(),
            is_enforced: protection == Protection::Enforce,
            search: search.iter().map(suffix).collect(),
            ..NamePolicy::default()
        };
        for endpoint in &sandbox.endpoints {
            let Ok(network) = self.network(&endpoint.network) else {
                continue;
            };
            names
                .subnets
                .extend(network.pools.iter().map(|pool| pool.subnet));
            if !network.ingress {
                names
                    .gateways
                    .extend(network.pools.iter().filter_map(|pool| pool.gateway));
                names.endpoints.push(policy::id(&[&endpoint.id]));
            }
        }
        names
    }
}
