//! The chain FORWARD of `iptables`, with either of its back ends.
//!
//! ```text
//!   FORWARD   -j DOCKER-USER       first
//!             …                    the administrator's rules
//!             -j PONTOON-FORWARD   accepts our bridges; only if one of the next two drops
//!             -j REJECT            a rule for all other packets
//!             policy
//! ```

use std::collections::BTreeSet;
use std::io;

use subprocess::firewall::Iptables;

use crate::relay_probes::RELAY_PROBES;

const USER: &str = "DOCKER-USER";
const OURS: &str = "PONTOON-FORWARD";

/// Adds what is missing, and calls `inspect` with the listing and whether it is for IPv6.
/// Returns whether the chain drops by default, so that `bridges` matter.
pub(super) fn keep(
    iptables: Iptables,
    bridges: Option<&BTreeSet<String>>,
    complete: bool,
    inspect: impl FnOnce(&str, bool),
) -> io::Result<bool> {
    let Some(listing) = iptables.list("filter")? else {
        return Ok(false);
    };
    let v6 = matches!(iptables, Iptables::V6 | Iptables::LegacyV6);
    inspect(&listing, v6);
    let bridges = if drops_by_default(&listing) {
        bridges
    } else {
        None
    };
    // A hidden legacy table is changed only if it is in the way: Kubernetes' programs choose their
    // back end by where the rules are.
    let is_hidden = matches!(iptables, Iptables::LegacyV4 | Iptables::LegacyV6);
    if is_hidden && bridges.is_none() && !has_chain(&listing, OURS) {
        return Ok(false);
    }
    iptables.change("filter", &commands(&listing, bridges, complete, v6))?;
    Ok(bridges.is_some())
}

pub(super) fn clear(iptables: Iptables) -> io::Result<()> {
    let listing = iptables.list("filter")?.unwrap_or_default();
    let mut commands = remove_chain(&listing, OURS);
    if rules(&listing, USER).is_empty() {
        commands.extend(remove_chain(&listing, USER));
    }
    iptables.change("filter", &commands)
}

/// Returns the rules of a chain in the output of `iptables -S`.
pub fn rules<'a>(listing: &'a str, chain: &str) -> Vec<&'a str> {
    let prefix = format!("-A {chain} ");
    listing
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix))
        .collect()
}

fn has_chain(listing: &str, chain: &str) -> bool {
    listing
        .lines()
        .any(|line| line.strip_prefix("-N ") == Some(chain))
}

/// Whether a rule is for all packets that no earlier one has accepted.
pub fn is_catch_all(rule: &str) -> bool {
    let after_comment =
        rule.strip_prefix("-m comment --comment ")
            .and_then(|rest| match rest.strip_prefix('"') {
                Some(quoted) => quoted.split_once("\" "),
                None => rest.split_once(' '),
            });
    let target = after_comment
        .map_or(rule, |(_, rest)| rest)
        .strip_prefix("-j ")
        .and_then(|rest| rest.split(' ').next());
    target.is_some_and(|target| {
        matches!(target, "DROP" | "REJECT") || target.ends_with("-after-logging-forward")
    })
}

pub fn drops_by_default(listing: &str) -> bool {
    listing.lines().any(|line| line == "-P FORWARD DROP")
        || rules(listing, "FORWARD").into_iter().any(is_catch_all)
}

pub fn accepts_our_bridges(listing: &str) -> bool {
    rules(listing, "FORWARD").contains(&&*format!("-j {OURS}"))
}

/// Whether our chain is in use, but has no rule for this bridge.
pub fn lacks_bridge(listing: &str, bridge: &str) -> bool {
    drops_by_default(listing)
        && accepts_our_bridges(listing)
        && !rules(listing, OURS).contains(&&*format!("-i {bridge} -j ACCEPT"))
}

fn remove_chain(listing: &str, chain: &str) -> Vec<String> {
    let jump = format!("-j {chain}");
    let jumps = rules(listing, "FORWARD")
        .into_iter()
        .filter(|rule| *rule == jump);
    let mut commands: Vec<_> = jumps.map(|rule| format!("-D FORWARD {rule}")).collect();
    if has_chain(listing, chain) {
        commands.extend([format!("-F {chain}"), format!("-X {chain}")]);
    }
    commands
}

/// A name that is one word to `iptables-restore`, and no wildcard.
fn is_plain(name: &str) -> bool {
    !name.ends_with('+')
        && name
            .bytes()
            .all(|c| c.is_ascii_graphic() && !b"\"'\\".contains(&c))
}

fn commands(
    listing: &str,
    bridges: Option<&BTreeSet<String>>,
    complete: bool,
    v6: bool,
) -> Vec<String> {
    let mut commands = Vec::new();
    let create = |chain| (!has_chain(listing, chain)).then(|| format!("-N {chain}"));
    let (to_user, to_ours) = (format!("-j {USER}"), format!("-j {OURS}"));
    let mut forward = rules(listing, "FORWARD");
    let place = |forward: &[&str], jump: &str| forward.iter().position(|rule| *rule == jump);
    commands.extend(create(USER));
    let (user, ours) = (place(&forward, &to_user), place(&forward, &to_ours));
    if user.is_none() || ours.is_some_and(|ours| Some(ours) < user) {
        commands.push(format!("-I FORWARD 1 {to_user}"));
        forward.insert(0, &to_user);
    }
    let Some(bridges) = bridges else {
        commands.extend(remove_chain(listing, OURS));
        return commands;
    };
    commands.extend(create(OURS));
    let accept = |name| ["-i", "-o"].map(|side| format!("{side} {name} -j ACCEPT"));
    let wanted: Vec<String> = bridges
        .iter()
        .filter(|name| is_plain(name))
        .flat_map(accept)
        .chain(v6.then(|| format!("-d {RELAY_PROBES} -j ACCEPT")))
        .collect();
    let present = rules(listing, OURS);
    let stale = present
        .iter()
        .filter(|rule| complete && !wanted.iter().any(|w| w == *rule));
    commands.extend(stale.map(|rule| format!("-D {OURS} {rule}")));
    let missing = wanted
        .iter()
        .filter(|rule| !present.contains(&rule.as_str()));
    commands.extend(missing.map(|rule| format!("-A {OURS} {rule}")));
    let end = forward.iter().position(|rule| is_catch_all(rule));
    let end = end.unwrap_or(forward.len());
    match place(&forward, &to_ours) {
        Some(ours) if ours < end => {}
        late => {
            commands.extend(late.map(|_| format!("-D FORWARD {to_ours}")));
            commands.push(format!("-I FORWARD {} {to_ours}", end + 1));
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_jump_follows_the_administrators_rules_and_precedes_the_catch_all() {
        let listing = "-P FORWARD ACCEPT\n-A FORWARD -d 10.0.0.1/32 -j DROP\n-A FORWARD -j REJECT --reject-with x";
        assert!(drops_by_default(listing));
        let bridges = ["docker0", "br-+", "a\"b"].map(String::from).into();
        assert_eq!(
            commands(listing, Some(&bridges), true, false),
            [
                "-N DOCKER-USER",
                "-I FORWARD 1 -j DOCKER-USER",
                "-N PONTOON-FORWARD",
                "-A PONTOON-FORWARD -i docker0 -j ACCEPT",
                "-A PONTOON-FORWARD -o docker0 -j ACCEPT",
                "-I FORWARD 3 -j PONTOON-FORWARD",
            ]
        );
    }

    #[test]
    fn a_daemon_that_is_still_starting_removes_no_bridge() {
        let listing = "-N DOCKER-USER\n-N PONTOON-FORWARD\n-A FORWARD -j DOCKER-USER\n\
                       -A FORWARD -j PONTOON-FORWARD\n-A PONTOON-FORWARD -i a -j ACCEPT";
        let none = BTreeSet::new();
        assert_eq!(commands(listing, Some(&none), false, false), [""; 0]);
        assert_eq!(
            commands(listing, Some(&none), true, false),
            ["-D PONTOON-FORWARD -i a -j ACCEPT"]
        );
    }
}
