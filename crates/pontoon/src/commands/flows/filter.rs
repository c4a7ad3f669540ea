//! The flags that choose which flows are shown.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use clap::{Arg, ArgAction, ArgMatches};
use engine_types::traffic::{FlowKey, Party, Verdict};
use ipnet::IpNet;

use crate::commands::names::{Kind, NETWORKS, WORKLOADS, name_or_warning};

#[derive(Clone)]
struct Ports {
    range: RangeInclusive<u16>,
    protocol: Option<String>,
}

pub fn args() -> [Arg; 6] {
    let list = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name(value)
            .action(ArgAction::Append)
            .help(help)
    };
    [
        list("network", "NAME", "Only this network"),
        list(
            "service",
            "NAME",
            "Only from and to this service or container",
        ),
        list(
            "from",
            "PEER",
            "Only from this service, container, address or subnet, or from `outside`",
        ),
        list(
            "to",
            "PEER",
            "Only to this peer: as for --from, or a DNS name like *.example.org",
        ),
        list(
            "port",
            "PORT",
            "Only to this port, like 80, 53/udp, 8000-8099 or icmp",
        )
        .value_parser(ports),
        Arg::new("dropped")
            .long("dropped")
            .action(ArgAction::SetTrue)
            .help("Only what was dropped, what audit mode would drop, strays, and failed lookups"),
    ]
}

fn ports(text: &str) -> Result<Ports, &'static str> {
    const WANT: &str = "want a port like 80, 53/udp, 8000-8099 or icmp";
    if text == "icmp" {
        return Ok(Ports {
            range: 0..=0,
            protocol: Some(text.into()),
        });
    }
    let (range, protocol) = match text.split_once('/') {
        None => (text, None),
        Some((range, protocol @ ("tcp" | "udp" | "sctp"))) => (range, Some(protocol.to_owned())),
        Some(_) => return Err(WANT),
    };
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(Ports {
            range: first..=last,
            protocol,
        }),
        _ => Err(WANT),
    }
}

/// The name of each object that a flag gives by its id, by that flag and id.
pub type Names = BTreeMap<(&'static str, String), String>;

/// An unknown id stays as it is, because a flow may name what no longer exists.
pub fn look_up_ids(matches: &ArgMatches) -> Names {
    let mut names = Names::new();
    for flag in ["network", "service", "from", "to"] {
        let kinds: &[Kind] = if flag == "network" {
            &NETWORKS
        } else {
            &WORKLOADS
        };
        for id in matches.get_many::<String>(flag).into_iter().flatten() {
            if let Some(name) = name_or_warning(matches, kinds, id) {
                names.insert((flag, id.clone()), name);
            }
        }
    }
    names
}

/// A flow has to match every flag that is given, and one of the values of a repeated flag.
pub fn is_wanted(matches: &ArgMatches, names: &Names, key: &FlowKey) -> bool {
    let any = |flag, has: &dyn Fn(&str) -> bool| {
        let is_meant = |given: &String| {
            has(given)
                || names
                    .get(&(flag, given.clone()))
                    .is_some_and(|name| has(name))
        };
        matches
            .get_many::<String>(flag)
            .is_none_or(|mut given| given.any(is_meant))
    };
    let has_port = |ports: &Ports| {
        let protocol = ports.protocol.as_ref();
        ports.range.contains(&key.port) && protocol.is_none_or(|name| *name == key.protocol)
    };
    any("network", &|name| key.network == name)
        && any("service", &|name| {
            is_named(&key.from, name) || is_named(&key.to, name)
        })
        && any("from", &|peer| is_peer(&key.from, peer))
        && any("to", &|peer| is_peer(&key.to, peer))
        && matches
            .get_many::<Ports>("port")
            .is_none_or(|mut all| all.any(has_port))
        && (key.verdict != Verdict::Allowed || !matches.get_flag("dropped"))
}

fn is_named(party: &Party, name: &str) -> bool {
    [&*party.service, &party.container, short_name(party)].contains(&name)
        || party.service == format!("{}_{name}", party.stack)
}

/// Returns the name that the table shows. A task is shown without its id: `shop_app.2`.
pub fn short_name(party: &Party) -> &str {
    let is_task = party.container.starts_with(&format!("{}.", party.service));
    match party.container.rsplit_once('.') {
        Some((slot, _)) if is_task => slot,
        _ if party.container.is_empty() => party.name(),
        _ => &party.container,
    }
}

fn is_peer(party: &Party, peer: &str) -> bool {
    if peer == "outside" {
        return party.is_outside;
    }
    let address = peer.parse::<IpAddr>().map(IpNet::from);
    if let Ok(subnet) = address.or_else(|_| peer.parse::<IpNet>()) {
        return party
            .address
            .parse::<IpAddr>()
            .is_ok_and(|own| subnet.contains(&own));
    }
    if party.is_workload() {
        return is_named(party, peer);
    }
    let domain = party.name().to_ascii_lowercase();
    let pattern = peer.trim_end_matches('.').to_ascii_lowercase();
    match pattern.strip_prefix('*') {
        Some(suffix) => domain.ends_with(suffix),
        None => domain == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_choose_by_side_and_port() {
        let key: FlowKey = serde_json::from_str(
            r#"{"From": {"Service": "shop_app", "Stack": "shop", "Container": "shop_app.2.x7"},
                "To": {"Address": "192.0.2.1", "Domain": "api.example.org", "IsOutside": true},
                "Protocol": "udp", "Port": 443}"#,
        )
        .unwrap();
        for (flags, expected) in [
            ("--from app --to outside --port 443", Some(true)),
            ("--from shop_app.2 --to *.example.org", Some(true)),
            ("--to API.example.org. --port 400-500/udp", Some(true)),
            ("--to db --to 192.0.2.0/24", Some(true)),
            ("--to app", Some(false)),
            ("--to example.org", Some(false)),
            ("--to 192.0.2.2", Some(false)),
            ("--from outside", Some(false)),
            ("--from app --port 443/tcp --port icmp", Some(false)),
            ("--port 0", None),
            ("--port 9-8", None),
            ("--port 53/upd", None),
        ] {
            let command = clap::Command::new("flows")
                .no_binary_name(true)
                .args(args());
            let matches = command.try_get_matches_from(flags.split(' ')).ok();
            assert_eq!(
                matches.map(|matches| is_wanted(&matches, &Names::new(), &key)),
                expected,
                "{flags}"
            );
        }
    }
}
