//! `pontoon node ls`: the paths between the nodes of a swarm.

use anyhow::{Result, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command};
use encodings::percent;
use swarm_node::{PathListing, Phase};

use super::client::{self, TIMEOUT, format_arg, host_arg, wants_json};
use super::table::{Table, print_all, printable};

/// One long text of a node must not widen every line.
const MAX_CELL: usize = 100;

pub fn command() -> Command {
    let flag = |name| Arg::new(name).long(name).action(ArgAction::SetTrue);
    Command::new("ls")
        .about("List the paths to the other nodes, while pontoon swarm anywhere is on")
        .long_about(
            "List the paths to the other nodes, while pontoon swarm anywhere is on.\n\n\
             A path is LAN, direct, relayed by another node, TCP, unreachable, or idle if nothing \
             was sent lately. The endpoint is the address of the other node or of the relay. The \
             MTU is the underlay's: the tunnel splits longer packets.\n\n\
             Exits with status 1 if a node cannot be asked, or its tunnel does not work.",
        )
        .arg(
            Arg::new("node")
                .value_name("NODE")
                .help("On a manager: name or id of the node to ask [default: this one]"),
        )
        .arg(
            flag("all")
                .short('a')
                .conflicts_with("node")
                .help("On a manager: ask all nodes"),
        )
        .arg(
            flag("probe")
                .help("First find and measure the paths to up to 64 nodes, also idle ones"),
        )
        .arg(format_arg())
        .arg(host_arg())
}

pub async fn run(matches: &ArgMatches) -> Result<()> {
    let all = matches.get_flag("all");
    let probe = matches.get_flag("probe");
    let mut path = format!("/pontoon/paths?all={all}&probe={probe}");
    if let Some(node) = matches.get_one::<String>("node") {
        path += &format!("&node={}", percent::encode(node));
    }
    let body = api_client::ask(&client::host(matches), "GET", &path, TIMEOUT).await?;
    let nodes: Vec<PathListing> = serde_json::from_slice(&body)?;
    let is_off = |node: &PathListing| node.switch.phase == Phase::Off && node.error.is_empty();
    if wants_json(matches) {
        print_all(&(serde_json::to_string(&nodes)? + "\n"))?;
    } else if nodes.iter().all(is_off) {
        eprintln!(
            "pontoon swarm anywhere is off, so nodes reach each other at their advertised \
             addresses: see docker node ls and pontoon doctor"
        );
    } else {
        print_all(&table(&nodes))?;
    }
    for node in &nodes {
        if let Some(warning) = &node.warning {
            eprintln!("{}", printable(&format!("{}: {warning}", node.name)));
        }
    }
    let failed = nodes.iter().filter(|node| !node.error.is_empty());
    let errors = Vec::from_iter(failed.map(|node| format!("{}: {}", node.name, node.error)));
    ensure!(errors.is_empty(), printable(&errors.join("; ")));
    Ok(())
}

fn table(nodes: &[PathListing]) -> String {
    let head = [
        "FROM",
        "TO",
        "PATH",
        "ENDPOINT",
        "ROUND TRIP",
        "MTU",
        "WHY NOT DIRECT",
    ];
    let mut rows = vec![head.map(String::from)];
    for node in nodes {
        for path in &node.paths {
            rows.push(
                [
                    printable(&node.name),
                    printable(&path.name),
                    printable(&path.label()),
                    path.endpoint.map(|to| to.to_string()).unwrap_or_default(),
                    path.round_trip().unwrap_or_default(),
                    path.mtu.map(|mtu| mtu.to_string()).unwrap_or_default(),
                    printable(&path.reason),
                ]
                .map(|cell| cell.chars().take(MAX_CELL).collect()),
            );
        }
    }
    let mut table = Table {
        widths: [0; 7],
        gap: 2,
    };
    table.fit(&rows);
    rows.into_iter().map(|row| table.line(row)).collect()
}
