//! Finds the administrator's rules in `iptables` that close published ports only for IPv4.

use std::collections::BTreeSet;

use ipnet::Ipv6Net;

use super::iptables::{drops_by_default, is_catch_all, rules};
use crate::nftables::input_firewall::{InputFilters, InputFirewall, is_ufws_chain};
use crate::relay_probes::RELAY_PROBES;

const FORWARD: &str = "FORWARD";
/// The chains of `iptables` for the administrator's own rules, each with its name in `ip6tables`.
const CHAINS: [[&str; 2]; 3] = [
    [FORWARD, FORWARD],
    ["DOCKER-USER", "DOCKER-USER"],
    ["ufw-user-forward", "ufw6-user-forward"],
];

/// The chains with these prefixes belong to other programs, or are in [`CHAINS`].
const PROGRAMS: [&str; 12] = [
    "CILIUM", "CNI-", "DOCKER", "FLANNEL", "FORWARD_", "KUBE-", "LIBVIRT", "NETAVARK", "WEAVE",
    "cali-", "ts-", "ufw",
];

/// The administrator's chains that may drop a client's first packet, for IPv4 and for IPv6. A family is `None` if it was not
/// listed.
#[derive(Default)]
pub struct DroppingChains {
    forward: [Option<BTreeSet<&'static str>>; 2],
    pub input: InputFilters,
}

impl DroppingChains {
    /// `listing` is the output of `-S`. With `accepts_bridges`, our own rules come before the default of FORWARD.
    pub fn add(&mut self, listing: &str, v6: bool, accepts_bridges: bool) {
        let family = usize::from(v6);
        self.input.merge(&input_filters(listing, v6));
        let chains = self.forward[family].get_or_insert_default();
        if !accepts_bridges && drops_by_default(listing) {
            chains.insert(FORWARD);
        }
        for names in CHAINS {
            if may_drop(listing, names[family]) {
                chains.insert(names[0]);
            }
        }
    }

    /// If `ip6tables` was not listed, `filters_ipv6` stands for all its chains.
    pub fn lacking_ipv6(&self, filters_ipv6: bool) -> Vec<String> {
        let [v4, v6] = &self.forward;
        let has_ipv6 = |name| v6.as_ref().map_or(filters_ipv6, |all| all.contains(name));
        let chains = v4.iter().flatten().filter(|name| !has_ipv6(**name));
        chains.map(|name| format!("chain {name}")).collect()
    }
}

/// Reads the chain INPUT in the output of `-S`.
pub fn input_filters(listing: &str, v6: bool) -> InputFilters {
    let mut filters = InputFilters::default();
    if listing.lines().any(|line| line == "-P INPUT DROP") || may_drop(listing, "INPUT") {
        let is_ufw = listing
            .lines()
            .filter_map(|line| line.strip_prefix("-N "))
            .any(is_ufws_chain);
        let firewall = if is_ufw {
            InputFirewall::Ufw
        } else {
            InputFirewall::IptablesLegacy
        };
        filters.add_firewall(firewall, v6);
        filters.has_ipv4_rules = !v6;
        filters.has_ipv6_rules = v6;
    }
    filters
}

fn may_drop(listing: &str, first: &str) -> bool {
    let mut seen = BTreeSet::from([first]);
    let mut next = vec![first];
    while let Some(chain) = next.pop() {
        for rule in rules(listing, chain) {
            // A catch-all is the default of FORWARD.
            if !may_match_a_new_client(rule) || (chain == FORWARD && is_catch_all(rule)) {
                continue;
            }
            match option(rule, "-j").or(option(rule, "-g")) {
                Some("DROP" | "REJECT" | "NFQUEUE") => return true,
                Some(target)
                    if chain == FORWARD && PROGRAMS.iter().any(|p| target.starts_with(p)) => {}
                Some(target) if seen.insert(target) => next.push(target),
                _ => {}
            }
        }
    }
    false
}

/// A relayed IPv6 client has none of the destinations that a rule for containers with IPv6 would name.
fn may_match_a_new_client(rule: &str) -> bool {
    let states = option(rule, "--ctstate").or(option(rule, "--state"));
    if states.is_some_and(|states| !states.contains("NEW") && !states.contains("DNAT")) {
        return false;
    }
    match option(rule, "-d").map(str::parse::<Ipv6Net>) {
        Some(Ok(net)) => net.contains(&RELAY_PROBES) || RELAY_PROBES.contains(&net),
        _ => true,
    }
}

/// Returns the value of an option that is not negated.
fn option<'a>(rule: &'a str, name: &str) -> Option<&'a str> {
    let words = Vec::from_iter(rule.split(' '));
    let at = words.iter().position(|word| *word == name)?;
    if words[..at].last() == Some(&"!") {
        return None;
    }
    words.get(at + 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacking(v4: &str, v6: &str) -> String {
        let mut chains = DroppingChains::default();
        chains.add(v4, false, true);
        chains.add(v6, true, true);
        chains.lacking_ipv6(true).join(", ")
    }

    #[test]
    fn only_a_rule_that_can_match_a_relayed_client_counts_for_ipv6() {
        let v4 = "-A DOCKER-USER -d 172.16.0.0/12 -j deny\n-A deny -j deny\n-A deny -j DROP";
        for (v6, expected) in [
            ("", "chain DOCKER-USER"),
            (
                "-A DOCKER-USER -d fd00::/8 -j deny\n-A deny -j DROP",
                "chain DOCKER-USER",
            ),
            (
                "-A DOCKER-USER -m conntrack --ctstate INVALID -j DROP",
                "chain DOCKER-USER",
            ),
            (
                "-A DOCKER-USER -m conntrack ! --ctstate ESTABLISHED -j DROP",
                "",
            ),
            ("-A DOCKER-USER ! -d fd00::/8 -j DROP", ""),
            ("-A DOCKER-USER -d 100::/64 -g deny\n-A deny -j REJECT", ""),
        ] {
            assert_eq!(lacking(v4, v6), expected, "{v6}");
        }
    }

    #[test]
    fn ipv6_rules_that_were_not_listed_are_not_reported_as_missing() {
        let mut chains = DroppingChains::default();
        chains.add("-A DOCKER-USER -j DROP", false, true);
        assert_eq!(chains.lacking_ipv6(true), [""; 0]);
        assert_eq!(chains.lacking_ipv6(false), ["chain DOCKER-USER"]);
    }

    #[test]
    fn a_rule_in_forward_counts_unless_it_is_the_default_or_another_programs() {
        assert_eq!(lacking("-A FORWARD -i eth0 -j DROP", ""), "chain FORWARD");
        let others = "-P FORWARD DROP\n-A FORWARD -j LIBVIRT_FWI\n-A FORWARD -j REJECT\n-A LIBVIRT_FWI -o virbr0 -j REJECT";
        assert_eq!(lacking(others, ""), "");
        let own = "-A FORWARD -j MINE\n-A MINE -i eth0 -j DROP";
        assert_eq!(lacking(own, ""), "chain FORWARD");
    }

    #[test]
    fn the_default_of_forward_counts_if_our_bridges_are_not_accepted() {
        let mut chains = DroppingChains::default();
        chains.add("-P FORWARD DROP", false, false);
        chains.add("-P FORWARD ACCEPT", true, false);
        assert_eq!(chains.lacking_ipv6(false), ["chain FORWARD"]);
    }
}
