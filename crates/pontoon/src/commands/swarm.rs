//! `pontoon swarm`: join tokens with a lifetime and a number of uses, the return of nodes whose certificate has expired, and new keys
//! for the networks.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use clap::{Arg, ArgMatches, Command, value_parser};
use encodings::percent;
use engine_types::pontoon::JoinToken;

use super::anywhere;
use super::client::{format_arg, host_arg, request, wants_json};
use super::table::Table;

const PATH: &str = "/pontoon/join-tokens";

pub fn command() -> Command {
    let create = Command::new("create")
        .about("Create a join token that expires, and print it")
        .arg(
            Arg::new("role")
                .long("role")
                .default_value("worker")
                .value_parser(["worker", "manager"])
                .help("Role of the nodes that join with it"),
        )
        .arg(
            Arg::new("ttl")
                .long("ttl")
                .value_name("DURATION")
                .default_value("1h")
                .value_parser(seconds)
                .help("How long nodes can join with it: 90s, 30m, 12h or 7d"),
        )
        .arg(
            Arg::new("uses")
                .long("uses")
                .value_name("N")
                .default_value("1")
                .value_parser(value_parser!(u32).range(1..))
                .help("How many nodes can join with it"),
        );
    let token = Command::new("token")
        .about("Manage join tokens that expire after some time or a number of uses")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(create.arg(host_arg()))
        .subcommand(
            Command::new("ls")
                .about("List the join tokens that are still valid")
                .arg(host_arg())
                .arg(format_arg()),
        )
        .subcommand(
            Command::new("rm")
                .about("Remove a join token: no node can join with it any more")
                .arg(
                    Arg::new("id")
                        .value_name("ID")
                        .required(true)
                        .help("Id of the token"),
                )
                .arg(host_arg()),
        );
    Command::new("swarm")
        .about("Swarm commands that docker swarm does not have")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(anywhere::command())
        .subcommand(
            Command::new("encryption")
                .about("Show or choose whether overlay traffic is encrypted when a node has a public address")
                .long_about(
                    "Show or choose whether overlay traffic is encrypted when a node has a public address.\n\n\
                     While this is on, such a swarm uses the tunnel of pontoon swarm anywhere, which needs 6783/udp and 6783/tcp \
                     on the managers. A swarm with only private addresses sends in the clear. Off also leaves the tunnel, so \
                     first open 7946/tcp, 7946/udp and 4789/udp between all nodes. No task is replaced.",
                )
                .arg(Arg::new("state").value_name("STATE").value_parser(["on", "off"]).help("New swarms have it on"))
                .arg(host_arg()),
        )
        .subcommand(token)
        .subcommand(
            Command::new("ipv6-clients")
                .about("Show or choose whether IPv6 clients reach the TCP ports of services on an ingress network with only IPv4")
                .arg(Arg::new("state").value_name("STATE").value_parser(["on", "off"]).help("Open or close these ports on all nodes; new swarms have them open"))
                .arg(host_arg()),
        )
        .subcommand(
            Command::new("move")
                .about("Move a service's tasks to another node, with their volumes and directories")
                .long_about(
                    "Move a service's tasks to another node, with their volumes and directories.\n\n\
                     The data is copied while the tasks run. Then they stop, the rest is copied and verified, and they start on the \
                     new node. Services that share the data move too. If the move fails or is interrupted, the tasks go on with \
                     the old copy. That copy stays until you remove it.",
                )
                .arg(Arg::new("slot").value_name("SERVICE[.SLOT]").required(true).help("All replicas of a service, or one, such as db.1"))
                .arg(Arg::new("to").long("to").value_name("NODE").required(true).help("Name or id of the new node"))
                .arg(host_arg()),
        )
        .subcommand(
            Command::new("changes")
                .about("List who has updated a service, when, and which fields")
                .arg(Arg::new("service").value_name("SERVICE").required(true).help("Name or id of the service"))
                .arg(host_arg())
                .arg(format_arg()),
        )
        .subcommand(
            Command::new("schedules")
                .about("List the jobs with the label pontoon.schedule, and their last and next runs")
                .arg(host_arg())
                .arg(format_arg()),
        )
        .subcommand(
            Command::new("volumes")
                .about("List the volumes of all nodes, and the services that use them")
                .arg(host_arg())
                .arg(format_arg()),
        )
        .subcommand(
            Command::new("release")
                .about("Let tasks that wait for the node of their volumes start elsewhere, without that data")
                .arg(Arg::new("slot").value_name("SERVICE[.SLOT]").required(true).help("All waiting tasks of a service, or one, such as db.1"))
                .arg(Arg::new("to").long("to").value_name("NODE").help("Start them on this node, where you have restored the volumes [default: any node]"))
                .arg(host_arg()),
        )
        .subcommand(
            Command::new("rotate-keys")
                .about("Rotate the keys of gossip and encrypted networks now, for example after a leak")
                .long_about(
                    "Rotate the keys of gossip and encrypted networks now, for example after a leak.\n\n\
                     The nodes get one new key after the other, so that no packet is lost. Half a minute later, the present keys \
                     are useless. This also happens when a node is removed; one key is replaced every 12 hours anyway.",
                )
                .arg(host_arg()),
        )
        .subcommand(
            Command::new("approve")
                .about("Let a node rejoin whose certificate expired while it was offline")
                .arg(Arg::new("node").value_name("NODE").required(true).help("Name or id of the node"))
                .arg(host_arg()),
        )
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    match matches.subcommand() {
        Some(("anywhere", m)) => anywhere::run(m),
        Some(("changes", m)) => super::swarm_services::run_changes(m),
        Some(("schedules", m)) => super::swarm_services::run_schedules(m),
        Some(("encryption", m)) => anywhere::run_encryption(m),
        Some(("ipv6-clients", m)) => run_switch(m, "/pontoon/ipv6-clients"),
        Some(("move", m)) => super::swarm_volumes::run_move(m),
        Some(("release", m)) => {
            let slot = m.get_one::<String>("slot").map_or("", String::as_str);
            let mut path = format!("/pontoon/release?slot={}", percent::encode(slot));
            if let Some(node) = m.get_one::<String>("to") {
                path += &format!("&to={}", percent::encode(node));
            }
            request(m, "POST", &path).map(drop)
        }
        Some(("volumes", m)) => super::swarm_volumes::run(m),
        Some(("token", m)) => run_token(m),
        Some(("approve", m)) => {
            let node = m.get_one::<String>("node").map_or("", String::as_str);
            let path = format!("/pontoon/approve-node?node={}", percent::encode(node));
            request(m, "POST", &path).map(drop)
        }
        Some(("rotate-keys", m)) => request(m, "POST", "/pontoon/rotate-keys").map(drop),
        _ => Ok(()),
    }
}

fn run_switch(matches: &ArgMatches, path: &str) -> Result<()> {
    if let Some(state) = matches.get_one::<String>("state") {
        request(matches, "POST", &format!("{path}?on={}", state == "on"))?;
    }
    let is_on: bool = serde_json::from_slice(&request(matches, "GET", path)?)?;
    println!("{}", if is_on { "on" } else { "off" });
    Ok(())
}

fn run_token(matches: &ArgMatches) -> Result<()> {
    match matches.subcommand() {
        Some(("create", m)) => {
            let text = |name| m.get_one::<String>(name).cloned().unwrap_or_default();
            let number = m.get_one::<u64>("ttl").copied().unwrap_or_default();
            let uses = m.get_one::<u32>("uses").copied().unwrap_or_default();
            let path = format!("{PATH}?role={}&seconds={number}&uses={uses}", text("role"));
            let token: JoinToken = serde_json::from_slice(&request(m, "POST", &path)?)?;
            println!("{}", token.token.context("the daemon sent no token")?);
        }
        Some(("ls", m)) => {
            let body = request(m, "GET", PATH)?;
            let tokens: Vec<JoinToken> = serde_json::from_slice(&body)?;
            match wants_json(m) {
                true => println!("{}", serde_json::to_string(&tokens)?),
                false => print!("{}", table(&tokens, now())),
            }
        }
        Some(("rm", m)) => {
            let id = m.get_one::<String>("id").map_or("", String::as_str);
            let path = format!("{PATH}/remove?id={}", percent::encode(id));
            request(m, "POST", &path)?;
        }
        _ => {}
    }
    Ok(())
}

fn table(tokens: &[JoinToken], now: u64) -> String {
    let table = Table {
        widths: [10, 8, 10, 0],
        gap: 1,
    };
    let mut text = table.line(["ID", "ROLE", "USES LEFT", "EXPIRES IN"]);
    for token in tokens {
        let left = token.expires.saturating_sub(now);
        let left = match left {
            0..=119 => format!("{left}s"),
            120..=7199 => format!("{}m", left / 60),
            7200..=172_799 => format!("{}h", left / 3600),
            _ => format!("{}d", left / 86400),
        };
        text += &table.line([&token.id, &token.role, &token.uses_left.to_string(), &left]);
    }
    text
}

pub(super) fn seconds(text: &str) -> Result<u64, String> {
    let number = text.trim_end_matches(|unit: char| unit.is_ascii_alphabetic());
    let unit = match &text[number.len()..] {
        "s" => 1,
        "m" => 60,
        "h" => 3600,
        "d" => 86400,
        _ => return Err("want a number and a unit, such as 90s, 30m, 12h or 7d".into()),
    };
    let seconds = number.parse::<u32>().map_err(|error| error.to_string())?;
    match u64::from(seconds) * unit {
        0 => Err("it must be at least 1s".into()),
        seconds => Ok(seconds),
    }
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.as_ref().map_or(0, Duration::as_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(seconds("90s"), Ok(90));
        assert_eq!(seconds("7d"), Ok(604_800));
        for wrong in ["", "1", "h", "0m", "1h30m", "-1h", "1w"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn tokens_are_listed_with_the_time_that_is_left() {
        let token = |id: &str, expires| JoinToken {
            id: id.into(),
            role: "worker".into(),
            expires,
            uses_left: 3,
            token: None,
        };
        assert_eq!(
            table(&[token("k3j2h1gf", 1060), token("abcdefgh", 8300)], 1000),
            "ID         ROLE     USES LEFT  EXPIRES IN\n\
             k3j2h1gf   worker   3          60s\n\
             abcdefgh   worker   3          2h\n"
        );
    }
}
