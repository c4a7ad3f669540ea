//! `pontoon migrate`: moves a node of a Docker swarm to Pontoon, or back.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use swarm_node::migrate::{DataRoots, Plan};

use crate::identity::KERNEL_MARK;

pub fn command() -> Command {
    let dir = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("DIR")
            .default_value(default)
            .value_parser(value_parser!(PathBuf))
            .help(help)
    };
    let switch = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    Command::new("migrate")
        .about("Move this node of a Docker swarm from Docker to Pontoon, or back")
        .long_about(
            "Move this node of a Docker swarm from Docker to Pontoon, or back.\n\n\
             The node keeps its id, certificate, key, root CA, managers and addresses. Images, volumes and standalone containers \
             are not moved: the command lists them, and how to move each. A manager takes the swarm's services, networks, secrets \
             and keys with it.\n\n\
             Steps:\n  \
             1. pontoon migrate            shows what has to be done first; changes nothing\n  \
             2. drain the node on a manager, stop its containers, stop dockerd\n  \
             3. pontoon migrate --apply    moves the node; refuses if anything from step 1 is left to do\n  \
             4. start pontoon daemon, make the node active again\n\n\
             To move it back, do the same with Pontoon stopped instead of Docker, and pontoon migrate --undo.",
        )
        .arg(switch("apply", "Move the node to Pontoon (default: only show the plan)").conflicts_with("undo"))
        .arg(switch("undo", "Move the node back to Docker"))
        .arg(switch("dry-run", "Only show the plan, with --undo too").conflicts_with("apply"))
        .arg(dir("from", "/var/lib/docker", "Data root of dockerd"))
        .arg(
            Arg::new("from-exec-root")
                .long("from-exec-root")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .help("Exec root of dockerd, whose leftover network namespaces and VXLAN devices are removed (default without --from: /run/docker)"),
        )
        .arg(dir("data-root", "/var/lib/pontoon", "Data root of pontoon daemon"))
        .arg(dir("exec-root", "/run/pontoon", "Exec root of pontoon daemon"))
        .arg(
            Arg::new("format")
                .long("format")
                .default_value("text")
                .value_parser(["text", "json"])
                .help("Output format"),
        )
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let dir = |name| {
        matches
            .get_one::<PathBuf>(name)
            .cloned()
            .unwrap_or_default()
    };
    // With another data root, the usual exec root may be that of another dockerd.
    let is_usual = matches.value_source("from") == Some(ValueSource::DefaultValue);
    let docker_exec = matches.get_one::<PathBuf>("from-exec-root").cloned();
    let roots = DataRoots {
        docker: dir("from"),
        docker_exec: docker_exec.or_else(|| is_usual.then(|| "/run/docker".into())),
        pontoon: dir("data-root"),
        exec: dir("exec-root"),
    };
    if !rustix::process::geteuid().is_root() {
        bail!("cannot read the files of both engines: run this as root");
    }
    let undo = matches.get_flag("undo");
    let wants_move = matches.get_flag("apply") || (undo && !matches.get_flag("dry-run"));
    let plan = match undo {
        true => roots.plan_undo(),
        false => roots.plan(),
    };
    let done = wants_move && plan.is_ready();
    if done {
        match undo {
            true => move_back(&roots)?,
            false => roots.apply()?,
        }
    }
    match matches.get_one::<String>("format").map(String::as_str) {
        Some("json") => print_json(&plan, done)?,
        _ => print_text(&plan, undo, done),
    }
    match wants_move && !done || !plan.refused.is_empty() {
        true => bail!("the node was not moved, and nothing was written"),
        false => Ok(()),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn move_back(roots: &DataRoots) -> Result<()> {
    let config = netstate::Config {
        netns_dir: roots.exec.join("netns"),
        mark: KERNEL_MARK.into(),
        cgroup: None,
    };
    let kernel = netstate::NetState::start(config).await?;
    Ok(roots.undo(&kernel).await?)
}

fn print_json(plan: &Plan, done: bool) -> Result<()> {
    let mut json = serde_json::to_value(plan)?;
    json["Done"] = done.into();
    println!("{json}");
    Ok(())
}

fn print_text(plan: &Plan, undo: bool, done: bool) {
    if let Some(node) = &plan.node {
        println!("Node {} of swarm {}", node.id, node.swarm_id);
        println!("  certificate expires {}", node.expires);
        println!("  managers {}", node.managers.join(", "));
        println!(
            "  listens on {}, advertises {}, data path {}",
            node.listen, node.advertise, node.data_path
        );
        let verb = if done { "Moved" } else { "Moves" };
        println!(
            "{verb} from {} to {}: certificate, key, root CA, managers{}{}",
            plan.from.display(),
            plan.to.display(),
            if undo { "" } else { ", addresses" },
            if node.manager {
                ", the swarm's objects"
            } else {
                ""
            }
        );
    }
    if !plan.not_moved.is_empty() {
        println!("\nNot moved:");
    }
    for object in &plan.not_moved {
        let kind = format!("{:?}", object.kind).to_lowercase();
        println!("  {kind} {}\n      {}", object.name, object.how);
    }
    let lists = [
        ("The node cannot be moved:", &plan.refused),
        ("Before the move:", &plan.todo),
        ("After the move:", &plan.afterwards),
    ];
    for (title, lines) in lists.iter().filter(|(_, lines)| !lines.is_empty()) {
        println!("\n{title}");
        lines.iter().for_each(|line| println!("  * {line}"));
    }
    if !done {
        println!("\nNothing was changed.");
    }
}
