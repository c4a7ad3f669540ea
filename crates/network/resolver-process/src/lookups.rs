//! One sandbox's recent lookups of outside names, within a limit. This file does no I/O.
//!
//! Addresses stay after their records have expired, until their room is needed: flows of open
//! connections are named by them, and a rule that is added later applies to these connections.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cnm::resolvers::{NamePolicy, Resolved};
use dns::Resolution;
use netstate::{NameGrant, ResolvedAddresses};

/// Seconds by which an answer outlasts its TTL. Java, for one, keeps every answer for 30 s.
const GRACE: u64 = 60;
/// A connection may be meant for any name of its address that was looked up this shortly before
/// the latest one. Flows are read once a second.
const TOGETHER: Duration = Duration::from_secs(2);
/// The most names of one address.
const MAX_NAMES: usize = 8;
const MAX_ALIASES: usize = 128;
/// A name is looked up again from this time before its grant ends. nginx, for one, never does so itself.
const RENEW_BEFORE: Duration = Duration::from_secs(40);
const RENEWALS_AT_ONCE: usize = 64;

#[derive(Default)]
pub struct Lookups {
    addresses: BTreeMap<IpAddr, Entry>,
    /// Targets of CNAME and SRV records, with the lookups that led to them. The newest is first.
    aliases: VecDeque<(String, Lookup)>,
}

/// In both lists, the newest is first.
#[derive(Default)]
struct Entry {
    lookups: Vec<Lookup>,
    grants: Vec<NameGrant>,
    /// When its names were last looked up for a renewal.
    asked: Duration,
}

#[derive(Clone)]
struct Lookup {
    name: Arc<str>,
    at: Duration,
    expires: Duration,
}

impl Entry {
    fn grant(&mut self, mut new: NameGrant) {
        if let Some(index) = self
            .grants
            .iter()
            .position(|old| old.pattern == new.pattern)
        {
            new.expires = new.expires.max(self.grants.remove(index).expires);
        }
        self.grants.truncate(ResolvedAddresses::MAX_GRANTS - 1);
        self.grants.insert(0, new);
    }

    /// Lists the names whose grants need a renewal. The longer a grant has been over, the more rarely it is tried.
    fn expiring<'a>(&'a self, now: Duration, policy: &'a NamePolicy) -> Vec<&'a str> {
        let mut names = Vec::new();
        for grant in &self.grants {
            let pause = now.saturating_sub(grant.expires) / 8;
            if now + RENEW_BEFORE < grant.expires || now < self.asked + pause {
                continue;
            }
            // An adopted grant has no lookup, but its pattern may be a name.
            let patterns = policy
                .patterns
                .iter()
                .filter(|(text, id)| **id == grant.pattern && !text.contains('*'));
            names.extend(patterns.map(|(text, _)| text.as_str()));
            let known = self.lookups.iter().map(|lookup| &*lookup.name);
            names.extend(known.filter(|name| policy.matching(name).any(|id| id == grant.pattern)));
        }
        names
    }

    fn latest_name(&self) -> Option<&str> {
        Some(&self.lookups.first()?.name)
    }

    fn is_valid(&self, now: Duration) -> bool {
        self.lookups.iter().any(|lookup| now < lookup.expires)
            || self.grants.iter().any(|grant| now < grant.expires)
    }
}

impl Lookup {
    fn grants(&self, policy: &NamePolicy) -> Vec<NameGrant> {
        let expires = self.expires;
        let patterns = policy.matching(&self.name);
        patterns
            .map(|pattern| NameGrant { pattern, expires })
            .collect()
    }
}

impl Lookups {
    /// Lists the names whose CNAME or SRV records lead to this one.
    pub fn origins(&self, now: Duration, name: &str) -> impl Iterator<Item = &Arc<str>> {
        self.aliases
            .iter()
            .filter(move |(target, origin)| target == name && now < origin.expires)
            .map(|(_, origin)| &origin.name)
            .take(MAX_NAMES - 1)
    }

    /// Notes an answer, for its own name and for the names that lead to it.
    pub fn add(&mut self, now: Duration, answer: &Resolution, policy: Option<&NamePolicy>) {
        let mut names: Vec<Arc<str>> = self.origins(now, &answer.name).cloned().collect();
        names.push(answer.name.as_str().into());
        let expires = now + Duration::from_secs(u64::from(answer.ttl) + GRACE);
        for name in names {
            let lookup = Lookup {
                name,
                at: now,
                expires,
            };
            for target in answer.targets.iter().take(MAX_ALIASES / 2) {
                self.aliases
                    .retain(|(old, origin)| old != target || origin.name != lookup.name);
                self.aliases.truncate(MAX_ALIASES - 1);
                self.aliases.push_front((target.clone(), lookup.clone()));
            }
            let grants = policy.map_or_default(|policy| lookup.grants(policy));
            for address in &answer.addresses {
                let entry = self.addresses.entry(*address).or_default();
                entry.lookups.retain(|old| old.name != lookup.name);
                entry.lookups.truncate(MAX_NAMES - 1);
                entry.lookups.insert(0, lookup.clone());
                grants.iter().for_each(|grant| entry.grant(*grant));
            }
        }
    }

    /// Returns the names to look up again, each with whether for IPv6. Those that have waited longest come first.
    pub fn take_expiring(&mut self, now: Duration, policy: &NamePolicy) -> Vec<(String, bool)> {
        let mut entries = Vec::from_iter(&mut self.addresses);
        entries.sort_by_key(|(_, entry)| entry.asked);
        let mut names = BTreeSet::new();
        for (address, entry) in entries {
            if names.len() >= RENEWALS_AT_ONCE {
                break;
            }
            let expiring = entry.expiring(now, policy);
            if !expiring.is_empty() {
                names.extend(
                    expiring
                        .iter()
                        .map(|name| (name.to_string(), address.is_ipv6())),
                );
                entry.asked = now;
            }
        }
        names.into_iter().collect()
    }

    /// Extends the grants of those addresses that the name still has. The sandbox does not know its new ones.
    pub fn renew(&mut self, now: Duration, answer: &Resolution, policy: &NamePolicy) {
        let expires = now + Duration::from_secs(u64::from(answer.ttl) + GRACE);
        for address in &answer.addresses {
            let Some(entry) = self.addresses.get_mut(address) else {
                continue;
            };
            for grant in &mut entry.grants {
                if policy.matching(&answer.name).any(|id| id == grant.pattern) {
                    grant.expires = grant.expires.max(expires);
                }
            }
        }
    }

    /// Gives earlier lookups the grants of a new policy. Those of former patterns can stay, because
    /// the policy filter has no ports for them.
    pub fn apply(&mut self, policy: &NamePolicy) {
        for entry in self.addresses.values_mut() {
            let lookups = entry.lookups.iter().rev();
            let grants: Vec<_> = lookups.flat_map(|lookup| lookup.grants(policy)).collect();
            grants.into_iter().for_each(|grant| entry.grant(grant));
        }
    }

    /// Takes over the grants that a former process has left in the kernel.
    pub fn adopt(&mut self, address: IpAddr, grants: &[NameGrant]) {
        let entry = self.addresses.entry(address).or_default();
        grants.iter().rev().for_each(|grant| entry.grant(*grant));
    }

    /// If there are more addresses than `limit`, forgets some and returns them.
    ///
    /// The newest stay. Of the others, expired ones go first, and then those of the name that has
    /// the most. So a name with ever new addresses does not push out the other names.
    pub fn trim(&mut self, now: Duration, limit: usize) -> Vec<IpAddr> {
        let count = self.addresses.len();
        if count <= limit {
            return Vec::new();
        }
        let mut sizes = BTreeMap::<Option<&str>, usize>::new();
        for entry in self.addresses.values() {
            *sizes.entry(entry.latest_name()).or_default() += 1;
        }
        let mut oldest: Vec<_> = self.addresses.iter().collect();
        oldest.sort_by_cached_key(|(_, entry)| entry.lookups.first().map(|lookup| lookup.at));
        oldest.truncate(count - limit / 2);
        oldest.sort_by_cached_key(|(_, entry)| {
            (
                entry.is_valid(now),
                Reverse(sizes.get(&entry.latest_name()).copied()),
            )
        });
        // Make room for many lookups, so that few of them pay for the sorting.
        oldest.truncate(count - limit + limit / 8);
        let gone: Vec<IpAddr> = oldest.into_iter().map(|(address, _)| *address).collect();
        for address in &gone {
            self.addresses.remove(address);
        }
        gone
    }

    pub fn addresses(&self) -> Vec<IpAddr> {
        self.addresses.keys().copied().collect()
    }

    pub fn grants(&self, address: IpAddr) -> &[NameGrant] {
        self.addresses
            .get(&address)
            .map_or_default(|entry| entry.grants.as_slice())
    }

    pub fn describe(&self, now: Duration, address: IpAddr) -> Resolved {
        let Some(entry) = self.addresses.get(&address) else {
            return Resolved::default();
        };
        let latest = entry.lookups.first().map_or(now, |lookup| lookup.at);
        let recent = entry
            .lookups
            .iter()
            .filter(|lookup| lookup.at + TOGETHER >= latest);
        let mut names = Vec::new();
        for lookup in recent {
            let name = dns::srv_domain(&lookup.name)
                .unwrap_or(&lookup.name)
                .to_owned();
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let valid = entry.grants.iter().filter(|grant| now < grant.expires);
        Resolved {
            names,
            has_expired: !entry.is_valid(now),
            patterns: valid.map(|grant| grant.pattern).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn address(number: u32) -> IpAddr {
        IpAddr::V4(number.into())
    }

    fn answer(name: &str, number: u32, ttl: u32) -> Resolution {
        Resolution {
            name: name.into(),
            addresses: vec![address(number)],
            targets: Vec::new(),
            ttl,
        }
    }

    fn policy() -> NamePolicy {
        NamePolicy {
            patterns: [("*.a.test".to_owned(), 7)].into(),
            ..NamePolicy::default()
        }
    }

    #[test]
    fn a_grant_ends_a_minute_after_the_longest_ttl() {
        let mut lookups = Lookups::default();
        lookups.add(at(0), &answer("x.a.test", 1, 100), None);
        lookups.add(at(0), &answer("b.test", 2, 100), None);
        lookups.apply(&policy());
        lookups.add(at(9), &answer("y.a.test", 1, 0), Some(&policy()));
        assert_eq!(lookups.describe(at(159), address(1)).patterns, [7]);
        assert!(lookups.describe(at(160), address(1)).patterns.is_empty());
        assert_eq!(lookups.describe(at(999), address(1)).names, ["y.a.test"]);
        assert!(lookups.grants(address(2)).is_empty());
    }

    #[test]
    fn a_grant_lasts_while_the_name_has_its_address() {
        let mut lookups = Lookups::default();
        lookups.add(at(0), &answer("x.a.test", 1, 100), Some(&policy()));
        lookups.add(at(0), &answer("b.test", 3, 0), Some(&policy()));
        assert_eq!(lookups.take_expiring(at(110), &policy()), []);
        assert_eq!(
            lookups.take_expiring(at(120), &policy()),
            [("x.a.test".into(), false)]
        );
        lookups.renew(at(120), &answer("x.a.test", 1, 100), &policy());
        lookups.renew(at(240), &answer("x.a.test", 2, 100), &policy());
        assert_eq!(lookups.describe(at(279), address(1)).patterns, [7]);
        assert!(lookups.describe(at(280), address(1)).patterns.is_empty());
        assert!(lookups.grants(address(2)).is_empty());
        let a_day = (28..8640).flat_map(|tick| lookups.take_expiring(at(tick * 10), &policy()));
        assert!((10..100).contains(&a_day.count()));
    }

    #[test]
    fn a_target_has_the_rights_of_its_origin_while_the_record_is_valid() {
        let mut lookups = Lookups::default();
        let alias = Resolution {
            targets: vec!["cdn.test".into()],
            ..answer("x.a.test", 1, 0)
        };
        lookups.add(at(0), &alias, Some(&policy()));
        lookups.add(at(59), &answer("cdn.test", 2, 0), Some(&policy()));
        lookups.add(at(60), &answer("cdn.test", 3, 0), Some(&policy()));
        let resolved = lookups.describe(at(60), address(2));
        assert_eq!(resolved.names, ["cdn.test", "x.a.test"]);
        assert_eq!(resolved.patterns, [7]);
        assert!(lookups.grants(address(3)).is_empty());
    }

    #[test]
    fn a_name_with_many_addresses_pushes_out_only_its_own() {
        let mut lookups = Lookups::default();
        lookups.add(at(0), &answer("quiet.a.test", 0, 0), Some(&policy()));
        for number in 1..1000 {
            let now = Duration::from_millis(number.into());
            lookups.add(now, &answer("busy.a.test", number, 300), Some(&policy()));
            lookups.trim(now, 64);
            assert!(lookups.addresses().len() <= 64);
            assert_eq!(lookups.grants(address(number)).len(), 1);
        }
        assert_eq!(lookups.grants(address(0)).len(), 1);
    }
}
