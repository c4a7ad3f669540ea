//! The rules about DNS names, for the resolver, the policy filter and a diagnosis.

use std::collections::{BTreeMap, BTreeSet};

use packet_types::Ports;

use crate::domain::pattern_id;
use crate::rules::{Rule, Rules, Who};

impl Rules {
    fn patterns_and_rules(&self) -> impl Iterator<Item = (&str, &Rule)> {
        self.0.iter().flat_map(|rule| {
            rule.who.iter().filter_map(move |who| match who {
                Who::Domain(pattern) => Some((pattern.as_str(), rule)),
                _ => None,
            })
        })
    }

    /// Lists the patterns of DNS names, with their ids.
    pub fn patterns(&self) -> impl Iterator<Item = (&str, u64)> {
        self.patterns_and_rules()
            .map(|(pattern, _)| (pattern, pattern_id(pattern)))
    }

    /// Returns the ports that are allowed by DNS name, by the id of each pattern.
    pub fn by_pattern(&self) -> BTreeMap<u64, BTreeSet<Ports>> {
        let mut allowed = BTreeMap::<u64, BTreeSet<Ports>>::new();
        for (pattern, rule) in self.patterns_and_rules() {
            allowed
                .entry(pattern_id(pattern))
                .or_default()
                .extend(&rule.ports);
        }
        allowed
    }

    /// Counts the pairs of a pattern and a range of ports.
    pub(crate) fn pattern_entries(&self) -> usize {
        self.patterns_and_rules()
            .map(|(_, rule)| rule.ports.len())
            .sum()
    }

    /// Finds the first rule that allows a connection to an address of the patterns with these ids.
    pub fn decide_by_pattern(&self, ids: &[u64], protocol: u8, port: u16) -> Option<&Rule> {
        let found = self.patterns_and_rules().find(|(pattern, rule)| {
            ids.contains(&pattern_id(pattern))
                && rule
                    .ports
                    .iter()
                    .any(|ports| ports.contains(protocol, port))
        });
        found.map(|(_, rule)| rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FROM, Labels, Policy, TO, patterns_of};

    fn read(key: &str, text: &str) -> engine_types::Result<Policy> {
        Policy::of_labels(&Labels::from([(key.to_owned(), text.to_owned())]))
    }

    #[test]
    fn patterns_match_whole_parts_of_a_name() {
        let text = "API.example.com., *.example.org, 0.pool.test on 443; * on 22";
        let rules = read(TO, text).unwrap().to.unwrap();
        for (name, port, is_allowed) in [
            ("api.example.com", 443, true),
            ("api.example.com", 80, false),
            ("x.api.example.com", 443, false),
            ("a.b.example.org", 443, true),
            ("example.org", 443, false),
            ("badexample.org", 443, false),
            ("a.example.org.test", 443, false),
            ("0.pool.test", 443, true),
            ("other.test", 22, true),
        ] {
            let ids: Vec<u64> = patterns_of(name)
                .map(|pattern| pattern_id(&pattern))
                .collect();
            let rule = rules.decide_by_pattern(&ids, 6, port);
            assert_eq!(rule.is_some(), is_allowed, "{name} on {port}");
        }
    }

    #[test]
    fn mistaken_names_are_refused() {
        let large = format!("{}a.test on {}1", "a.test,".repeat(200), "1,".repeat(200));
        for (key, text, reason) in [
            (TO, "example.org:443", "ports after \"on\""),
            (TO, "https://example.org", "the name alone"),
            (TO, "*example.org", "the whole first part"),
            (TO, "10.0.*", "the whole first part"),
            (TO, "*.", "the whole first part"),
            (TO, ".example.org", "parts of 1 to 63"),
            (TO, "bücher.example", "xn--"),
            (TO, "10.0.0.x", "no top-level domain"),
            (TO, &large, "too large"),
            (FROM, "example.org", "only in pontoon.allow.to"),
        ] {
            let error = read(key, text).unwrap_err();
            assert!(error.message.contains(reason), "{error}");
        }
    }
}
