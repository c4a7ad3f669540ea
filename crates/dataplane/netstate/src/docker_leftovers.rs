//! Finds and removes what dockerd leaves in the kernel when it ends: links, namespaces and firewall rules.

use std::path::Path;
use std::{fs, io};

use rustix::io::Errno;
use subprocess::firewall::Iptables;

use crate::error::Error;
use crate::host_firewall::is_bridge_name;
use crate::netlink::{Protocol, Socket};
use crate::netns::{is_namespace, unmount};
use crate::nftables::{messages, read::host_tables};
use crate::row::nft::{Family, Table};
use crate::rtnetlink::link;

const IPTABLES: [&str; 4] = ["filter", "nat", "raw", "mangle"];

/// Names what [`remove_docker_leftovers`] would remove of links and rules. Links with the alias `own` are ours.
pub fn docker_leftovers(own: &str) -> io::Result<Vec<String>> {
    let links = links(&mut Socket::open(Protocol::Route)?, own, &[])?;
    let mut found: Vec<_> = links
        .iter()
        .map(|(_, name)| format!("link {name}"))
        .collect();
    found.extend(
        tables()?
            .iter()
            .map(|t| format!("table {} {}", t.family, t.name)),
    );
    for (iptables, table, commands) in
        iptables_commands(|table, rules| removals(table, rules, &[]))?
    {
        if !commands.is_empty() {
            found.push(format!("rules in {}' table {table}", iptables.program()));
        }
    }
    Ok(found)
}

/// Removes dockerd's named namespaces, links and rules. Routes go with the links. `bridges` are those to which
/// Docker's networks give a name of their own. The chain `DOCKER-USER` and the policy of `FORWARD` stay.
pub fn remove_docker_leftovers(
    netns_dir: Option<&Path>,
    own: &str,
    bridges: &[String],
) -> Result<(), Error> {
    let files = netns_dir
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    for file in files.map(|entry| entry.path()).filter(|f| is_namespace(f)) {
        let removed = unmount(&file).and_then(|()| fs::remove_file(&file));
        removed.map_err(|e| Error::new(format!("cannot remove {}", file.display()), e))?;
    }
    let remove = || {
        let mut socket = Socket::open(Protocol::Route)?;
        for (index, _) in links(&mut socket, own, bridges)? {
            socket
                .request(link::delete(index))
                .map_err(|nack| nack.errno)?;
        }
        for table in tables()? {
            let delete = messages::transaction([messages::delete_table(&table)]);
            let deleted = Socket::open(Protocol::Netfilter)?.transact(&delete);
            deleted.map_err(|(_, nack)| nack.errno)?;
        }
        for (iptables, table, commands) in
            iptables_commands(|table, rules| removals(table, rules, bridges))?
        {
            iptables.change(table, &commands)?;
        }
        io::Result::Ok(())
    };
    remove().map_err(|e| Error::new("cannot remove Docker's links and firewall rules", e))
}

/// Frees the subnets of a stopped dockerd's networks: removes its bridges that have no ports, and
/// the rules that would masquerade or drop our containers' packets. dockerd creates both again when
/// it starts. `docker0` and `docker_gwbridge` stay, because our networks use them as they are.
///
/// `has_firewall` says whether our own rules replace Docker's, for IPv6 (`true`) or IPv4.
pub fn release_docker_bridges(has_firewall: impl Fn(bool) -> bool) -> io::Result<()> {
    let sockets = fs::read("/proc/thread-self/net/unix")?;
    if has_dockerd_socket(&String::from_utf8_lossy(&sockets)) {
        return Ok(());
    }
    let mut socket = Socket::open(Protocol::Route)?;
    let all = all_links(&mut socket)?;
    let mut unused = Vec::new();
    for bridge in &all {
        let name = &bridge.name;
        // The bridges of the daemon and of `pontoon plugin` have an alias.
        let is_dockers = bridge.kind == "bridge" && bridge.alias.is_empty() && is_bridge_name(name);
        if !is_dockers || all.iter().any(|port| port.master == bridge.index) {
            continue;
        }
        if name.starts_with("br-") {
            socket
                .request(link::delete(bridge.index))
                .map_err(|nack| nack.errno)?;
            tracing::info!(
                bridge = name,
                "removed an unused bridge that Docker has left"
            );
        }
        unused.push(name.as_str());
    }
    if unused.is_empty() {
        return Ok(());
    }
    let deletions = iptables_commands(|_, listing| {
        let stale = listing.lines().filter(|rule| is_stale(rule, &unused));
        stale.map(|rule| rule.replacen("-A", "-D", 1)).collect()
    })?;
    for (iptables, table, commands) in deletions {
        if has_firewall(iptables == Iptables::V6) {
            iptables.change(table, &commands)?;
        }
    }
    for table in tables()? {
        if has_firewall(table.family == Family::Ip6) {
            flush_inbound_chains(&table, &unused)?;
        }
    }
    Ok(())
}

/// Empties the chains in which Docker's nftables back end drops what goes to a bridge's unpublished ports.
fn flush_inbound_chains(table: &Table, bridges: &[&str]) -> io::Result<()> {
    let mut socket = Socket::open(Protocol::Netfilter)?;
    for bridge in bridges {
        let flush = messages::flush_chain(table, &format!("filter-forward-in__{bridge}"));
        if let Err((_, nack)) = socket.transact(&messages::transaction([flush]))
            && nack.errno != Errno::NOENT
        {
            return Err(nack.errno.into());
        }
    }
    Ok(())
}

/// Whether dockerd has one of a network namespace's Unix sockets. This also finds a dockerd with
/// another name, or in another PID namespace.
fn has_dockerd_socket(sockets: &str) -> bool {
    sockets
        .lines()
        .any(|line| line.contains("/libnetwork/") && line.ends_with(".sock"))
}

/// Whether Docker wrote a rule for an unused bridge, and the rule would hit our containers. SNAT
/// rules stay: administrators write them too, and nothing would bring theirs back.
fn is_stale(rule: &str, unused: &[&str]) -> bool {
    let words: Vec<&str> = rule.split(' ').collect();
    match words[..] {
        [
            "-A",
            "POSTROUTING",
            "-s",
            _,
            "!",
            "-o",
            to,
            "-j",
            "MASQUERADE",
        ] => to.starts_with("br-") && unused.contains(&to),
        ["-A", "DOCKER", "!", "-i", from, "-o", to, "-j", "DROP"] => {
            from == to && unused.contains(&to)
        }
        _ => false,
    }
}

fn all_links(socket: &mut Socket) -> io::Result<Vec<link::ObservedLink>> {
    let all = socket.dump(link::dump()).map_err(|nack| nack.errno)?;
    Ok(all
        .iter()
        .filter_map(|(_, body)| link::parse(body))
        .collect())
}

/// Docker's bridges and VXLAN devices, by index. A VXLAN device is on the host for a moment when dockerd creates or
/// deletes it. If dockerd is killed then, it stays and blocks its VNI.
fn links(socket: &mut Socket, own: &str, bridges: &[String]) -> io::Result<Vec<(u32, String)>> {
    let all = all_links(socket)?;
    let dockers = all.iter().filter(|found| match found.kind.as_str() {
        _ if found.alias == own => false,
        // The rest of the name is the beginning of the network's id.
        "vxlan" => found
            .name
            .starts_with(&format!("vx-{:06x}-", found.vxlan.vni)),
        // One with ports is also in other use.
        "bridge" => {
            (is_bridge_name(&found.name) || bridges.contains(&found.name))
                && !all
                    .iter()
                    .any(|port| port.master == found.index && !port.name.starts_with("veth"))
        }
        _ => false,
    });
    Ok(dockers
        .map(|found| (found.index, found.name.clone()))
        .collect())
}

/// Lists the tables of Docker's nftables back end.
fn tables() -> io::Result<Vec<Table>> {
    let mut tables = host_tables()?;
    tables.retain(|table| ["docker-bridges", "docker-overlay"].contains(&table.name.as_str()));
    Ok(tables)
}

/// Calls `commands` with the name and the listing of each table.
fn iptables_commands(
    commands: impl Fn(&str, &str) -> Vec<String>,
) -> io::Result<Vec<(Iptables, &'static str, Vec<String>)>> {
    let mut found = Vec::new();
    for iptables in Iptables::BOTH {
        for table in IPTABLES {
            match iptables.list(table) {
                Ok(Some(listing)) => found.push((iptables, table, commands(table, &listing))),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
                // A table that the kernel lacks has no rules.
                Ok(None) | Err(_) => {}
            }
        }
    }
    Ok(found)
}

/// The commands that remove Docker's chains from a table, and its rules from the built-in chains.
fn removals(table: &str, listing: &str, bridges: &[String]) -> Vec<String> {
    let is_dockers =
        |chain: &str| chain != "DOCKER-USER" && (chain == "DOCKER" || chain.starts_with("DOCKER-"));
    let is_bridge =
        |name: &str| is_bridge_name(name) || bridges.iter().any(|bridge| bridge == name);
    let (mut commands, mut chains) = (Vec::new(), Vec::new());
    for line in listing.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let remove = match words[..] {
            ["-N", chain] if is_dockers(chain) => {
                chains.push(chain);
                false
            }
            ["-A", chain, ..] if is_dockers(chain) => false,
            ["-A", .., "-j", target] if is_dockers(target) => true,
            ["-A", "FORWARD", ref rule @ .., "-j", "ACCEPT"] => match *rule {
                ["-i", from, "-o", to] | ["-i", from, "!", "-o", to] => from == to && is_bridge(to),
                [
                    "-o",
                    to,
                    "-m",
                    "conntrack",
                    "--ctstate",
                    "RELATED,ESTABLISHED",
                ] => is_bridge(to),
                _ => false,
            },
            ["-A", "FORWARD", "-i", from, "-o", to, "-j", "DROP"] => from == to && is_bridge(to),
            [
                "-A",
                "POSTROUTING",
                "-s",
                _,
                "!",
                "-o",
                to,
                "-j",
                "MASQUERADE" | "SNAT",
                ..,
            ]
            | [
                "-A",
                "POSTROUTING",
                "-o",
                to,
                "-m",
                "addrtype",
                "--src-type",
                "LOCAL",
                "-j",
                ..,
            ] => is_bridge(to),
            [
                "-A",
                "PREROUTING",
                "-d",
                _,
                "!",
                "-i",
                from,
                ..,
                "-j",
                "DROP",
            ] => table == "raw" && is_bridge(from),
            _ => false,
        };
        if remove {
            commands.push(line.replacen("-A", "-D", 1));
        }
    }
    for verb in ["-F", "-X"] {
        commands.extend(chains.iter().map(|chain| format!("{verb} {chain}")));
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_dockerd_is_known_by_its_socket() {
        let has = |path| has_dockerd_socket(&format!("0: 2 0 10000 0001 01 4711 {path}\n"));
        assert!(has("/var/run/docker/libnetwork/0123456789ab.sock"));
        // systemd holds this socket while dockerd is stopped.
        assert!(!has("/run/docker.sock"));
    }

    #[test]
    fn only_dockers_own_rules_are_removed() {
        let kept = "-P FORWARD DROP\n-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n-A DOCKER-USER -i eth0 -j DROP\n\
                    -A FORWARD -i docker0 -d 10.0.0.0/8 -j DROP\n-A FORWARD -i br-lan -o br-lan -j ACCEPT\n";
        assert_eq!(removals("filter", kept, &[]), [""; 0]);
        let dockers = "-N DOCKER\n-A FORWARD -o docker0 -j DOCKER\n-A FORWARD -i shop ! -o shop -j ACCEPT\n-A DOCKER -j RETURN";
        assert_eq!(
            removals("filter", &format!("{kept}{dockers}"), &["shop".into()]),
            [
                "-D FORWARD -o docker0 -j DOCKER",
                "-D FORWARD -i shop ! -o shop -j ACCEPT",
                "-F DOCKER",
                "-X DOCKER"
            ]
        );
    }
}
