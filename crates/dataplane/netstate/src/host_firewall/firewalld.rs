//! Puts bridges into a zone of firewalld that accepts their packets, until its next restart.

use std::collections::BTreeSet;
use std::io;

use subprocess::firewall::firewall_cmd;

use crate::row::nft::Table;

const ZONE: &str = "docker";
/// Holds the bridges on a host without `ZONE`.
const FALLBACK_ZONE: &str = "trusted";
const POLICY: &str = "docker-forwarding";

pub fn is_table(table: &Table) -> bool {
    table.name == "firewalld"
}

/// Creates dockerd's zone, and its policy that accepts packets from any zone into that one.
/// Without them, firewalld lets only translated packets reach a bridge. A policy into `trusted`
/// would open the administrator's interfaces too.
///
/// Zones and policies can only be permanent, and the reload that activates them discards runtime
/// rules. So this fails while there are any. The next call completes an interrupted one.
pub fn allow_direct_routing() -> io::Result<()> {
    if lists(&["--get-policies"], POLICY)? {
        return Ok(());
    }
    if has_runtime_rules()? {
        return Err(io::Error::other(
            "firewalld blocks direct routing to containers, and the reload that would allow it would discard runtime rules: add them with --permanent too, and run firewall-cmd --reload",
        ));
    }
    // After reloading a broken configuration, firewalld would not have the administrator's rules.
    firewall_cmd(&["--check-config"])?;
    if !lists(&["--get-zones"], ZONE)? {
        if !lists(&["--permanent", "--get-zones"], ZONE)? {
            firewall_cmd(&["--permanent", "--new-zone", ZONE])?;
        }
        firewall_cmd(&["--permanent", "--zone", ZONE, "--set-target", "ACCEPT"])?;
    }
    if !lists(&["--permanent", "--get-policies"], POLICY)? {
        firewall_cmd(&["--permanent", "--new-policy", POLICY])?;
    }
    for (option, value) in [
        ("--set-target", "ACCEPT"),
        ("--add-egress-zone", ZONE),
        ("--add-ingress-zone", "ANY"),
    ] {
        firewall_cmd(&["--permanent", "--policy", POLICY, option, value])?;
    }
    if firewall_cmd(&["--reload"])?.is_some() {
        tracing::info!(
            policy = POLICY,
            "added a policy to firewalld and reloaded it"
        );
    }
    Ok(())
}

fn has_runtime_rules() -> io::Result<bool> {
    for listing in [
        &["--list-all-zones"][..],
        &["--list-all-policies"],
        &["--direct", "--get-all-rules"],
    ] {
        let runtime = firewall_cmd(listing)?.unwrap_or_default();
        let permanent = firewall_cmd(&[&["--permanent"], listing].concat())?.unwrap_or_default();
        if !settings(&runtime).is_subset(&settings(&permanent)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the lines of a listing, each with its heading. NetworkManager binds interfaces only at runtime.
fn settings(listing: &str) -> BTreeSet<(&str, BTreeSet<&str>)> {
    let mut found = BTreeSet::new();
    let mut heading = "";
    for line in listing.lines().filter(|line| !line.trim().is_empty()) {
        if !line.starts_with(char::is_whitespace) {
            heading = line.split(" (").next().unwrap_or(line);
            found.insert((heading, BTreeSet::new()));
        } else if !line.starts_with("  interfaces:") {
            found.insert((heading, line.split_whitespace().collect()));
        }
    }
    found
}

fn lists(options: &[&str], name: &str) -> io::Result<bool> {
    let names = firewall_cmd(options)?.unwrap_or_default();
    Ok(names.split_whitespace().any(|listed| listed == name))
}

/// Adds the bridges that are in no zone, and takes those out that are `gone`.
pub fn keep(bridges: &BTreeSet<String>, gone: impl Fn(&str) -> bool) -> io::Result<()> {
    let Some(zones) = firewall_cmd(&["--list-all-zones"])? else {
        return Ok(());
    };
    let changes = changes(&zones, bridges, gone);
    // One call either adds or removes.
    for options in changes.iter().filter(|options| options.len() > 1) {
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        firewall_cmd(&options)?;
    }
    Ok(())
}

fn changes(
    zones: &str,
    bridges: &BTreeSet<String>,
    gone: impl Fn(&str) -> bool,
) -> [Vec<String>; 3] {
    let mut bound = Vec::new();
    let mut zone = "";
    let mut ours = FALLBACK_ZONE;
    for line in zones.lines() {
        if let Some(names) = line.strip_prefix("  interfaces:") {
            bound.extend(names.split_whitespace().map(|name| (zone, name)));
        } else if !line.starts_with(char::is_whitespace) {
            zone = line.split(' ').next().unwrap_or_default();
            if zone == ZONE {
                ours = zone;
            }
        }
    }
    let mut add = vec![format!("--zone={ours}")];
    let new = bridges
        .iter()
        .filter(|name| bound.iter().all(|(_, other)| other != name));
    add.extend(new.map(|name| format!("--add-interface={name}")));
    let remove = |from: &str| {
        let old = bound
            .iter()
            .filter(|(zone, name)| *zone == from && gone(name));
        let mut options = vec![format!("--zone={from}")];
        options.extend(old.map(|(_, name)| format!("--remove-interface={name}")));
        options
    };
    [add, remove(FALLBACK_ZONE), remove(ZONE)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridges_that_an_administrator_has_put_into_a_zone_stay_there() {
        let zones =
            "public (active)\n  interfaces: eth0 br-a\n\ntrusted\n  interfaces: br-old wg0\n";
        let bridges = ["br-a", "br-b"].map(String::from).into();
        let [add, remove, _] = changes(zones, &bridges, |name| name.starts_with("br-"));
        assert_eq!(add, ["--zone=trusted", "--add-interface=br-b"]);
        assert_eq!(remove, ["--zone=trusted", "--remove-interface=br-old"]);
        let [add, ..] = changes(&format!("docker\n{zones}"), &bridges, |_| false);
        assert_eq!(add[0], "--zone=docker");
    }
}
