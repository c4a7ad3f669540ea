//! Keeps flanneld's two chains in iptables, rule for rule, so that either program takes over from
//! the other.
//!
//! A table of our own cannot do their work: it overrules no drop in `FORWARD`, and an `ACCEPT` in
//! `POSTROUTING` does not keep it from masquerading. All functions here block.

use std::io::{self, ErrorKind};
use std::time::Duration;

use ipnet::IpNet;
use netstate::iptables::{drops_by_default, is_catch_all, rules};
use subprocess::firewall::Iptables;
use tracing::{info, warn};

use crate::identity::MARK;
use crate::rows::{Firewall, multicast};

/// kube-proxy masquerades packets with this mark itself, and clears the mark. Otherwise the tunnel's
/// packet would inherit it.
const KUBE_PROXY_MARK: &str = "0x4000/0x4000";

#[derive(Clone, Copy, PartialEq)]
pub struct Kind {
    pub table: &'static str,
    parent: &'static str,
    name: &'static str,
    comment: &'static str,
}

pub const NAT: Kind = Kind {
    table: "nat",
    parent: "POSTROUTING",
    name: "FLANNEL-POSTRTG",
    comment: r#"-m comment --comment "flanneld masq""#,
};
pub const FORWARD: Kind = Kind {
    table: "filter",
    parent: "FORWARD",
    name: "FLANNEL-FWD",
    comment: r#"-m comment --comment "flanneld forward""#,
};

#[derive(Clone)]
pub struct Chain {
    pub kind: Kind,
    pub network: IpNet,
    name: String,
    /// As `iptables -S` prints them. Without rules, the chain is removed.
    pub rules: Vec<String>,
    /// The chain is only needed if its parent drops by default.
    is_optional: bool,
}

impl Chain {
    pub fn empty(kind: Kind, mark: &str, network: IpNet) -> Self {
        let suffix = if mark == MARK {
            ""
        } else {
            mark.trim_start_matches("subnet")
        };
        Self {
            kind,
            network,
            name: format!("{}{suffix}", kind.name),
            rules: Vec::new(),
            is_optional: false,
        }
    }

    pub fn forward(mark: &str, network: IpNet, is_optional: bool) -> Self {
        let mut chain = Self {
            is_optional,
            ..Self::empty(FORWARD, mark, network)
        };
        chain.add(&format!("-s {network}"), "ACCEPT");
        chain.add(&format!("-d {network}"), "ACCEPT");
        chain
    }

    pub fn masquerade(mark: &str, network: IpNet, own: IpNet, firewall: &Firewall) -> Self {
        let mut chain = Self::empty(NAT, mark, network);
        chain.add(&format!("-m mark --mark {KUBE_PROXY_MARK}"), "RETURN");
        chain.add(&format!("-s {own} -d {network}"), "RETURN");
        chain.add(&format!("-s {network} -d {own}"), "RETURN");
        chain.add(&format!("! -s {network} -d {own}"), "RETURN");
        for subnet in firewall.exceptions(network) {
            if subnet.prefix_len() == 0 {
                chain.add(&format!("-s {network}"), "RETURN");
            } else {
                chain.add(&format!("-s {network} -d {subnet}"), "RETURN");
            }
        }
        let target = if firewall.random_ports {
            "MASQUERADE --random-fully"
        } else {
            "MASQUERADE"
        };
        chain.add(&format!("-s {network} ! -d {}", multicast(network)), target);
        chain.add(&format!("! -s {network} -d {network}"), target);
        chain
    }

    fn add(&mut self, matches: &str, target: &str) {
        self.rules
            .push(format!("{matches} {} -j {target}", self.kind.comment));
    }

    pub fn iptables(&self) -> Iptables {
        Iptables::for_family(self.network.addr().is_ipv6())
    }

    /// Lists one chain, because a whole table may have a rule for each pod of the cluster.
    fn list(&self, chain: &str) -> io::Result<String> {
        let listing = self.iptables().run(&["-t", self.kind.table, "-S", chain])?;
        let missing = || {
            io::Error::new(
                ErrorKind::NotFound,
                format!("{} is not installed", self.iptables().program()),
            )
        };
        listing.ok_or_else(missing)
    }

    /// Tells whether the chain in the kernel is for this network. Returns `None` if it has no rules.
    pub fn serves_network(&self) -> Option<bool> {
        let listing = self.list(&self.name).ok()?;
        listing
            .contains(self.kind.comment)
            .then(|| self.names_network(&listing))
    }

    fn names_network(&self, text: &str) -> bool {
        text.contains(&format!(" {} ", self.network))
    }

    /// Returns the commands that make the chain right. Like flanneld, it removes the rules of other
    /// networks only `at_start`.
    pub fn pending(&self, at_start: bool) -> io::Result<Vec<String>> {
        let own = match self.list(&self.name) {
            // Each version has other words for a missing chain.
            Err(error) if error.kind() == ErrorKind::Other && !is_busy(&error) => String::new(),
            listing => listing?,
        };
        if self.rules.is_empty() && !self.names_network(&own) {
            return Ok(Vec::new());
        }
        Ok(self.commands(&self.list(self.kind.parent)?, &own, at_start))
    }

    /// Returns whether anything had to change.
    pub fn apply(&self, at_start: bool) -> io::Result<bool> {
        let commands = self.pending(at_start)?;
        self.iptables().change(self.kind.table, &commands)?;
        if !commands.is_empty() && self.pending(at_start)? == commands {
            return Err(io::Error::other(
                "the rules have not changed: is iptables-restore installed?",
            ));
        }
        Ok(!commands.is_empty())
    }

    fn commands(&self, parent_listing: &str, own_listing: &str, at_start: bool) -> Vec<String> {
        let Kind {
            parent, comment, ..
        } = self.kind;
        let name = &self.name;
        let mut commands = Vec::new();
        if self.is_optional && !drops_by_default(parent_listing) {
            return commands;
        }
        if own_listing.is_empty() {
            commands.push(format!("-N {name}"));
        }
        // Rules without the comment are the administrator's.
        let mut present = rules(own_listing, name);
        let has_foreign_rules = present.iter().any(|rule| !rule.contains(comment));
        present.retain(|rule| {
            rule.contains(comment) && (at_start || self.rules.iter().any(|own| own == rule))
        });
        if present != self.rules {
            commands.extend(present.iter().map(|rule| format!("-D {name} {rule}")));
            commands.extend(self.rules.iter().map(|rule| format!("-A {name} {rule}")));
        }

        let jump = format!("{comment} -j {name}");
        let outer = rules(parent_listing, parent);
        let jumps = outer.iter().filter(|rule| **rule == jump);
        let remove_jumps = jumps.map(|rule| format!("-D {parent} {rule}"));
        if self.rules.is_empty() {
            if !has_foreign_rules {
                commands.extend(remove_jumps);
                commands.push(format!("-X {name}"));
            }
            return commands;
        }
        // Earlier releases, and flanneld up to 0.19, have their rules in the parent chain.
        let is_former = |rule: &&str| rule.contains(comment) && self.names_network(rule);
        let end = outer
            .iter()
            .position(|rule| is_catch_all(rule) || is_former(rule));
        if !outer
            .iter()
            .take(end.unwrap_or(usize::MAX))
            .any(|rule| *rule == jump)
        {
            commands.extend(remove_jumps);
            commands.push(match end {
                Some(index) => format!("-I {parent} {} {jump}", index + 1),
                None => format!("-A {parent} {jump}"),
            });
        }
        commands.extend(
            outer
                .into_iter()
                .filter(is_former)
                .map(|rule| format!("-D {parent} {rule}")),
        );
        commands
    }
}

/// Whether another program has kept iptables from answering.
pub fn is_busy(error: &io::Error) -> bool {
    let text = error.to_string();
    error.kind() == ErrorKind::TimedOut
        || text.contains("xtables lock")
        || text.contains("temporarily unavailable")
}

/// Restores missing rules, again and again.
pub fn keep(chains: &[Chain], pause: Duration) {
    let mut last_errors = vec![String::new(); chains.len()];
    loop {
        std::thread::sleep(pause);
        for (chain, last_error) in chains.iter().zip(&mut last_errors) {
            let result = chain.apply(false).map_err(|error| error.to_string());
            match &result {
                Ok(true) => {
                    info!(chain = chain.name, network = %chain.network, "iptables rules restored")
                }
                Err(error) if error != last_error => {
                    warn!(chain = chain.name, error, "cannot restore iptables rules")
                }
                _ => {}
            }
            *last_error = result.err().unwrap_or_default();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    const OWN: &str = "-N FLANNEL-FWD
-A FLANNEL-FWD -d 10.5.9.9/32 -j DROP
-A FLANNEL-FWD -s 10.5.0.0/16 # -j ACCEPT
-A FLANNEL-FWD -d 10.5.0.0/16 # -j ACCEPT";

    /// `#` stands for the comment.
    fn commands(parent: &[&str], own: &str, at_start: bool) -> String {
        let chain = Chain::forward(MARK, "10.5.0.0/16".parse().unwrap(), false);
        let parent = format!("-A FORWARD {}", parent.join("\n-A FORWARD "));
        let [parent, own] = [&parent, own].map(|text| text.replace('#', FORWARD.comment));
        chain
            .commands(&parent, &own, at_start)
            .join("; ")
            .replace(FORWARD.comment, "#")
    }

    #[test]
    fn the_jump_follows_the_hosts_rules_and_precedes_a_final_reject() {
        let jump = "# -j FLANNEL-FWD";
        for (parent, expected) in [
            ([jump, "-j REJECT"], ""),
            (
                [
                    "-j KUBE-FORWARD",
                    "-m comment --comment a -m state --state INVALID -j DROP",
                ],
                "-A FORWARD # -j FLANNEL-FWD",
            ),
            (
                [
                    "-j KUBE-FORWARD",
                    r#"-m comment --comment "the rest" -j DROP"#,
                ],
                "-I FORWARD 2 # -j FLANNEL-FWD",
            ),
            (
                ["-j REJECT", jump],
                "-D FORWARD # -j FLANNEL-FWD; -I FORWARD 1 # -j FLANNEL-FWD",
            ),
            (
                ["-s 10.5.0.0/16 # -j ACCEPT", "-s 10.6.0.0/16 # -j ACCEPT"],
                "-I FORWARD 1 # -j FLANNEL-FWD; -D FORWARD -s 10.5.0.0/16 # -j ACCEPT",
            ),
        ] {
            assert_eq!(commands(&parent, OWN, true), expected);
        }
    }

    #[test]
    fn rules_of_another_network_go_only_at_the_start() {
        let own = format!("{OWN}\n-A FLANNEL-FWD -s 10.6.0.0/16 # -j ACCEPT");
        assert_eq!(commands(&["# -j FLANNEL-FWD"], &own, false), "");
        let at_start = commands(&["# -j FLANNEL-FWD"], &own, true);
        assert!(at_start.contains("-D FLANNEL-FWD -s 10.6.0.0/16") && !at_start.contains("DROP"));
    }
}
