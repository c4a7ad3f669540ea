//! Finds the administrator's rules in `iptables` that close published ports only for IPv4.

use std::collections::BTreeSet;

use ipnet::Ipv6Net;

use super::iptables::{RELAY_PROBES, is_catch_all, rules};

const FORWARD: &str = "FORWARD";
/// The chains of `iptables` for the administrator's own rules, each with its name in `ip6tables`.
const CHAINS: [[&str; 2]; 3] = [
    [FORWARD, FORWARD],
    ["DOCKER-USER", "DOCKER-USER"],
    ["ufw-user-forward", "ufw6-user-forward"],
];

/// The administrator's chains that may drop a client's first packet, for IPv4 and for IPv6.
#[derive(Default)]
pub struct DroppingChains([BTreeSet<&'static str>; 2]);

impl DroppingChains {
    /// `listing` is the output of `-S`.
    pub fn add(&mut self, listing: &str, v6: bool) {
        let family = usize::from(v6);
        for names in CHAINS {
            if may_drop(listing, names[family]) {
                self.0[family].insert(names[0]);
            }
        }
    }

    pub fn lacking_ipv6(&self) -> Vec<String> {
        let [v4, v6] = &self.0;
        let chains = v4.difference(v6);
        chains.map(|name| format!("chain {name}")).collect()
    }
}

fn may_drop(listing: &str, first: &str) -> bool {
    let mut seen = BTreeSet::from([first]);
    let mut next = vec![first];
    while let Some(chain) = next.pop() {
        for rule in rules(listing, chain) {
            // Our bridges are accepted before a catch-all.
            if !may_match_a_new_client(rule) || (chain == FORWARD && is_catch_all(rule)) {
                continue;
            }
            match option(rule, "-j").or(option(rule, "-g")) {
                Some("DROP" | "REJECT" | "NFQUEUE") => return true,
                // The chains that FORWARD jumps to belong to other programs, or are in `CHAINS`.
                Some(target) if chain != FORWARD && seen.insert(target) => next.push(target),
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
        chains.add(v4, false);
        chains.add(v6, true);
        chains.lacking_ipv6().join(", ")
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
    fn a_rule_in_forward_counts_unless_it_is_the_default_or_another_programs() {
        assert_eq!(lacking("-A FORWARD -i eth0 -j DROP", ""), "chain FORWARD");
        let others = "-P FORWARD DROP\n-A FORWARD -j LIBVIRT_FWI\n-A FORWARD -j REJECT\n-A LIBVIRT_FWI -o virbr0 -j REJECT";
        assert_eq!(lacking(others, ""), "");
    }
}
