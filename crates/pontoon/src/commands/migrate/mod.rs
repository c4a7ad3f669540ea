//! `pontoon migrate`: moves a host from Docker to Pontoon, or back.

mod host;
mod plan;
mod units;

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use self::host::Host;
use super::client::{format_arg, wants_json};
use crate::settings::{self, DATA_ROOT};

pub fn command() -> Command {
    let dir = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("DIR")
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
        .about("Move this host from Docker to Pontoon, or back")
        .long_about(
            "Move this host from Docker to Pontoon, or back.\n\n\
             Images, volumes, networks and containers move, and so does the host's place in a swarm. Files are renamed or \
             linked, not copied. Docker's bridges and firewall rules are removed.\n\n\
             Without --apply or --undo, the command only shows what would move, the space needed, and what to do first. After \
             an interruption, run it again. --undo takes along what was written since.\n\n\
             With systemd and the default directories, the command stops the containers and their engine, puts the other \
             engine in its place, also for the next boot, and starts the containers there. Otherwise, stop the engine \
             first. Drain a swarm's node in either case.",
        )
        .arg(switch("apply", "Move the host to Pontoon (default: only show the plan)").conflicts_with("undo"))
        .arg(switch("undo", "Move the host back to Docker"))
        .arg(switch("dry-run", "Only show the plan, with --undo too").conflicts_with("apply"))
        .arg(dir("from", "Data root of dockerd (default: that in /etc/docker/daemon.json, or /var/lib/docker)"))
        .arg(dir("from-exec-root", "Exec root of dockerd, whose leftover network namespaces are removed (default without --from: /run/docker)"))
        .arg(dir("from-containerd-root", "Root of containerd, if Docker keeps its images there (default without --from: /var/lib/containerd)"))
        .arg(dir("data-root", "Data root of pontoon daemon").default_value(DATA_ROOT))
        .arg(dir("exec-root", "Exec root of pontoon daemon").default_value("/run/pontoon"))
        .arg(format_arg().default_value("text").value_parser(["text", "json"]))
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("cannot read the files of both engines: run this as root");
    }
    let given = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    let dir = |name| {
        matches
            .get_one::<PathBuf>(name)
            .map(std::path::absolute)
            .transpose()
    };
    // With another data root, the usual directories may be those of another dockerd.
    let usual = |path: &str| (!given("from")).then(|| path.into());
    let host = Host {
        roots: engine::migrate::Roots {
            docker: dir("from")?
                .or_else(settings::dockers_root)
                .unwrap_or("/var/lib/docker".into()),
            containerd: dir("from-containerd-root")?.or_else(|| usual("/var/lib/containerd")),
            pontoon: dir("data-root")?.unwrap_or_default(),
        },
        docker_exec: dir("from-exec-root")?.or_else(|| usual("/run/docker")),
        exec: dir("exec-root")?.unwrap_or_default(),
        manages_units: !["from", "data-root", "exec-root"].into_iter().any(given)
            && units::are_installed(),
        undo: matches.get_flag("undo"),
    };
    let wants_move = matches.get_flag("apply") || (host.undo && !matches.get_flag("dry-run"));
    let mut plan = host.plan().await;
    if wants_move && plan.is_ready() {
        host.carry_out(&mut plan).await?;
    }
    if wants_json(matches) {
        println!("{}", serde_json::to_string(&plan)?);
    } else {
        print!("{plan}");
    }
    if wants_move && !plan.done || !plan.refused.is_empty() {
        bail!("the host was not moved, and nothing was written");
    }
    Ok(())
}
