//! `pontoon node ls`: the nodes of a swarm, or the paths between them.

use anyhow::{Result, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command};
use encodings::{percent, printable};
use engine_types::swarm::Node;
use serde::Serialize;
use swarm_node::{PathListing, Phase};

use super::client::{self, TIMEOUT, format_arg, host_arg, is_manager, wants_json};
use super::table::{Table, print_all};

/// One long text of a node must not widen every line.
const MAX_CELL: usize = 100;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listing<'a> {
    #[serde(flatten)]
    paths: &'a PathListing,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<Member>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    address: String,
    state: String,
    availability: String,
    role: String,
    engine: String,
}

impl From<Node> for Member {
    fn from(node: Node) -> Self {
        // A manager's status changes only a while after the others have lost it.
        let mut state = node.status.state.clone();
        if state == "ready" && node.manager_status.is_some() && !node.is_reachable_manager() {
            state = "unreachable".into();
        }
        Self {
            address: install::nodes::address(&node),
            id: node.id,
            name: node.description.hostname,
            state,
            availability: node.spec.availability,
            role: node.spec.role,
            engine: node.description.engine.engine_version,
        }
    }
}

pub fn command() -> Command {
    let flag = |name| Arg::new(name).long(name).action(ArgAction::SetTrue);
    Command::new("ls")
        .about("List the nodes, or with pontoon swarm anywhere, how this one reaches them")
        .long_about(
            "List the nodes, or with pontoon swarm anywhere, how this one reaches them.\n\n\
             Only a manager knows the nodes. In JSON they are the field Nodes of the first entry, also with anywhere.\n\n\
             A path is LAN, direct, relayed by another node, TCP, unreachable, or idle if nothing \
             was sent lately. ENDPOINT is the address of the other node or of the relay. The \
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
    let host = client::host(matches)?;
    let body = api_client::ask(&host, "GET", &path, TIMEOUT).await?;
    let nodes: Vec<PathListing> = serde_json::from_slice(&body)?;
    // A node that cannot be asked says nothing about the switch.
    let has_answer = nodes.iter().any(|node| node.error.is_empty());
    let has_paths = !has_answer || nodes.iter().any(|node| node.switch.phase != Phase::Off);
    let mut members = Vec::new();
    if !matches.contains_id("node") && (!has_paths || wants_json(matches)) {
        // Paths need no quorum.
        match list_members(&host).await {
            Ok(listed) => members = listed,
            Err(error) => eprintln!("warning: cannot list the nodes: {error:#}"),
        }
    }
    if wants_json(matches) {
        let listings = Vec::from_iter(nodes.iter().map(|paths| Listing {
            paths,
            nodes: std::mem::take(&mut members),
        }));
        print_all(&(serde_json::to_string(&listings)? + "\n"))?;
    } else if has_paths {
        print_all(&table(&nodes))?;
    } else if !members.is_empty() {
        print_all(&member_table(&members))?;
    } else {
        eprintln!(
            "pontoon swarm anywhere is off, so nodes reach each other at their advertised \
             addresses: see docker node ls and pontoon doctor"
        );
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

/// The list is empty on a worker.
async fn list_members(host: &str) -> Result<Vec<Member>> {
    if !is_manager(host).await? {
        return Ok(Vec::new());
    }
    let body = api_client::ask(host, "GET", "/nodes", TIMEOUT).await?;
    let mut nodes: Vec<Node> = serde_json::from_slice(&body)?;
    nodes.sort_by(|a, b| a.description.hostname.cmp(&b.description.hostname));
    Ok(Vec::from_iter(nodes.into_iter().map(Member::from)))
}

fn member_table(members: &[Member]) -> String {
    let head = [
        "ID",
        "NAME",
        "ADDRESS",
        "STATE",
        "AVAILABILITY",
        "ROLE",
        "ENGINE",
    ];
    let mut rows = vec![head.map(String::from)];
    for one in members {
        let cells = [
            &one.id,
            &one.name,
            &one.address,
            &one.state,
            &one.availability,
            &one.role,
            &one.engine,
        ];
        rows.push(cells.map(|cell| cell.to_string()));
    }
    lines(rows)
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
            rows.push([
                node.name.clone(),
                path.name.clone(),
                path.label(),
                path.endpoint.map_or_default(|to| to.to_string()),
                path.round_trip().unwrap_or_default(),
                path.mtu.map_or_default(|mtu| mtu.to_string()),
                path.reason.clone(),
            ]);
        }
    }
    lines(rows)
}

fn lines(mut rows: Vec<[String; 7]>) -> String {
    for cell in rows.iter_mut().flatten() {
        *cell = cell.chars().take(MAX_CELL).collect();
    }
    let mut table = Table {
        widths: [0; 7],
        gap: 2,
    };
    table.fit(&rows);
    rows.into_iter().map(|row| table.line(row)).collect()
}
