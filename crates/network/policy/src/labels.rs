//! Reads a policy from the labels of a container or service, and from the options of a network.

use std::collections::BTreeMap;
use std::ops::Bound;

use engine_types::{Error, Result};
use ipnet::IpNet;
use peers::Protection;

use crate::identity::stack;
use crate::keys::{ADDRESSES, FROM, MODE, PREFIXES, TO, policy_key};
use crate::rules::{Rules, parse_subnet};

/// The most pairs of a subnet and a range of ports, for each direction.
const MAX_ENTRIES: usize = 32_768;
/// The longest value.
const MAX_LENGTH: usize = 256 << 10;

pub type Labels = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    /// Who may connect to the endpoint; `None` for all.
    pub from: Option<Rules>,
    /// Where it may connect to; `None` for anywhere.
    pub to: Option<Rules>,
    /// Addresses that it may send from, besides its own.
    pub addresses: Vec<IpNet>,
    mode: Option<Protection>,
}

fn of_policy(labels: &Labels) -> impl Iterator<Item = (&String, &String)> {
    PREFIXES.into_iter().flat_map(|prefix| {
        let from = labels.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(key, _)| key.starts_with(prefix))
    })
}

/// Whether any of these labels is about a policy.
pub fn has_policy(labels: &Labels) -> bool {
    of_policy(labels).next().is_some()
}

impl Policy {
    pub fn of_labels(labels: &Labels) -> Result<Self> {
        Self::read(labels, stack(labels), "label")
    }

    /// The network's `labels` only name its stack.
    pub fn of_network(options: &Labels, labels: &Labels) -> Result<Self> {
        let policy = Self::read(options, stack(labels), "network option")?;
        if policy.to.is_some() || !policy.addresses.is_empty() {
            return Err(Error::invalid(format!(
                "a network can only have the options {FROM} and {MODE}: put the others on its containers, as labels"
            )));
        }
        if has_policy(labels) {
            return Err(Error::invalid(format!(
                "a network's policy is an option, not a label: write --opt {FROM}=…, or driver_opts in a Compose file"
            )));
        }
        Ok(policy)
    }

    /// Takes the place of a policy that cannot be read. Audit mode still drops nothing.
    pub fn closed(labels: &Labels) -> Self {
        let is_audit = labels.get(MODE).is_some_and(|mode| mode == "audit");
        Self {
            mode: is_audit.then_some(Protection::Audit),
            from: Some(Rules::default()),
            to: Some(Rules::default()),
            ..Self::default()
        }
    }

    fn read(labels: &Labels, stack: &str, kind: &str) -> Result<Self> {
        let mut policy = Self::default();
        for (key, value) in of_policy(labels) {
            let origin = format!("{kind} {key}");
            let added = policy.add(key, value, stack, &origin);
            added.map_err(|why| Error::invalid(format!("invalid {origin}: {why}")))?;
        }
        if let Some((name, _)) = policy.from.iter().flat_map(Rules::patterns).next() {
            return Err(Error::invalid(format!(
                "invalid {kind} {FROM}: a DNS name such as {name} works only in {TO}: name a service, a container or a subnet"
            )));
        }
        if [&policy.from, &policy.to]
            .into_iter()
            .flatten()
            .any(|rules| rules.exceeds(MAX_ENTRIES))
        {
            return Err(Error::invalid(format!(
                "the policy is too large: it has more than {MAX_ENTRIES} pairs of a subnet or DNS name and a range of ports"
            )));
        }
        Ok(policy)
    }

    fn add(&mut self, key: &str, value: &str, stack: &str, origin: &str) -> Result<(), String> {
        let is = |name: &str| {
            key.strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        match (key, value) {
            _ if value.len() > MAX_LENGTH => {
                return Err(format!("it is longer than {MAX_LENGTH} bytes"));
            }
            _ if is(FROM) => self
                .from
                .get_or_insert_default()
                .add(value, stack, origin)?,
            _ if is(TO) => self.to.get_or_insert_default().add(value, stack, origin)?,
            (ADDRESSES, _) => {
                self.addresses = value
                    .split(',')
                    .map(|text| parse_subnet(text.trim()))
                    .collect::<Result<_, _>>()?
            }
            (MODE, "audit") => self.mode = Some(Protection::Audit),
            (MODE, "enforce") => self.mode = Some(Protection::Enforce),
            (MODE, _) => return Err("want audit or enforce".into()),
            _ => {
                let meant = policy_key(key).unwrap_or(FROM);
                return Err(format!(
                    "want {FROM}, {TO}, {ADDRESSES} or {MODE}: did you mean {meant}?"
                ));
            }
        }
        Ok(())
    }

    /// Returns a container's policy on a network. The network's rules are added to its own, and close it only to other containers.
    pub fn on(mut self, network: &Self) -> Self {
        if let Some(Rules(shared)) = &network.from {
            let own = self.from.get_or_insert_with(|| {
                let mut outside = Rules::default();
                // This text is valid.
                let _ = outside.add("outside", "", "the network's default");
                outside
            });
            own.0.extend_from_slice(shared);
        }
        self.mode = self.mode.or(network.mode);
        self
    }

    /// Returns a container's policy on the interfaces that lead outside for these networks: the
    /// ingress network and `docker_gwbridge`. Its default is the strictest of the networks' modes.
    pub fn beside(mut self, networks: impl Iterator<Item = Self>) -> Self {
        let modes = networks.map(|network| network.mode.unwrap_or(Protection::Enforce));
        self.mode = self.mode.or(modes.max());
        self
    }

    pub fn protection(&self) -> Protection {
        if self.from.is_none() && self.to.is_none() {
            return Protection::None;
        }
        self.mode.unwrap_or(Protection::Enforce)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect()
    }

    #[test]
    fn mistaken_labels_and_options_are_refused() {
        let ports: Vec<String> = (1..=200).map(|port| port.to_string()).collect();
        let subnets: Vec<String> = (1..=200).map(|last| format!("10.0.0.{last}")).collect();
        let large = format!("any on {}; {} on icmp", ports.join(","), subnets.join(","));
        for (key, value, reason) in [
            (
                "pontoon.allow",
                "any",
                "invalid label pontoon.allow: want pontoon.allow.from",
            ),
            ("pontoon.allow.fromm", "any", "want pontoon.allow.from"),
            ("pontoon.policy.mode", "audit", "want pontoon.allow.from"),
            (MODE, "log", "want audit or enforce"),
            (ADDRESSES, "10.0.0.1,x", "\"x\" is no address"),
            (
                "pontoon.allow.to.dns",
                "",
                "invalid label pontoon.allow.to.dns: it is empty",
            ),
            (FROM, &large, "too large"),
        ] {
            let error = Policy::of_labels(&labels(&[(key, value)])).unwrap_err();
            assert!(error.message.contains(reason), "{error}");
        }
        let (none, outgoing) = (Labels::new(), labels(&[(TO, "any")]));
        assert!(
            Policy::of_network(&outgoing, &none)
                .unwrap_err()
                .message
                .contains("on its containers")
        );
        assert!(
            Policy::of_network(&none, &outgoing)
                .unwrap_err()
                .message
                .contains("not a label")
        );
    }

    #[test]
    fn interfaces_to_the_outside_audit_if_all_networks_do() {
        let audit = Policy::of_labels(&labels(&[(MODE, "audit")])).unwrap();
        let plain = Policy::default();
        let mode = |own: &[(&str, &str)], networks: &[&Policy]| {
            let own = Policy::of_labels(&labels(own)).unwrap();
            own.beside(networks.iter().copied().cloned()).protection()
        };
        let rule = (TO, "none");
        assert_eq!(mode(&[rule], &[&audit]), Protection::Audit);
        assert_eq!(mode(&[rule], &[&audit, &plain]), Protection::Enforce);
        assert_eq!(mode(&[rule], &[]), Protection::Enforce);
        assert_eq!(
            mode(&[rule, (MODE, "enforce")], &[&audit]),
            Protection::Enforce
        );
        let unreadable = Policy::closed(&labels(&[(TO, "?"), (MODE, "audit")]));
        assert_eq!(unreadable.protection(), Protection::Audit);
    }

    #[test]
    fn a_networks_rules_and_mode_are_added_to_a_containers_own() {
        let network = Policy::of_network(
            &labels(&[(FROM, "service proxy"), (MODE, "audit")]),
            &Labels::new(),
        )
        .unwrap();
        let on_network = |own: &[(&str, &str)]| {
            let policy = Policy::of_labels(&labels(own)).unwrap().on(&network);
            (policy.protection(), policy.from.unwrap().to_string())
        };
        assert_eq!(
            on_network(&[]),
            (Protection::Audit, "outside; service proxy".into())
        );
        let own = [
            (FROM, "none"),
            ("pontoon.allow.from.ops", "label a=b"),
            (MODE, "enforce"),
        ];
        assert_eq!(
            on_network(&own),
            (Protection::Enforce, "label a=b; service proxy".into())
        );
        let unrelated = Policy::of_labels(&labels(&[
            ("pontoon.balance.sticky", "true"),
            (MODE, "audit"),
        ]));
        assert_eq!(unrelated.unwrap().protection(), Protection::None);
    }
}
