//! Puts bridges into a zone of firewalld that accepts their packets, until its next restart.

use std::collections::BTreeSet;
use std::io;

use subprocess::firewall::firewall_cmd;

use crate::row::nft::Table;

pub fn is_table(table: &Table) -> bool {
    table.name == "firewalld"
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
) -> [Vec<String>; 2] {
    let (mut bound, mut zone, mut ours) = (Vec::new(), "", "trusted");
    for line in zones.lines() {
        if let Some(names) = line.strip_prefix("  interfaces:") {
            bound.extend(names.split_whitespace().map(|name| (zone, name)));
        } else if !line.starts_with(char::is_whitespace) {
            zone = line.split(' ').next().unwrap_or_default();
            // Docker has left it, perhaps with an administrator's rules.
            if zone == "docker" {
                ours = zone;
            }
        }
    }
    let mut options = [0, 1].map(|_| vec![format!("--zone={ours}")]);
    let new = bridges
        .iter()
        .filter(|name| bound.iter().all(|(_, other)| other != name));
    options[0].extend(new.map(|name| format!("--add-interface={name}")));
    let old = bound
        .iter()
        .filter(|(zone, name)| *zone == ours && gone(name));
    options[1].extend(old.map(|(_, name)| format!("--remove-interface={name}")));
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridges_that_an_administrator_has_put_into_a_zone_stay_there() {
        let zones =
            "public (active)\n  interfaces: eth0 br-a\n\ntrusted\n  interfaces: br-old wg0\n";
        let bridges = ["br-a", "br-b"].map(String::from).into();
        let [add, remove] = changes(zones, &bridges, |name| name.starts_with("br-"));
        assert_eq!(add, ["--zone=trusted", "--add-interface=br-b"]);
        assert_eq!(remove, ["--zone=trusted", "--remove-interface=br-old"]);
        let [add, _] = changes(&format!("docker\n{zones}"), &bridges, |_| false);
        assert_eq!(add[0], "--zone=docker");
    }
}
