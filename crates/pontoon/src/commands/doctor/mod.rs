//! `pontoon doctor`: checks the host, and the paths to the other nodes.

mod daemon;
mod flannel;
mod host;
mod nodes;
mod programs;
mod report;
mod routing;
mod storage;

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command};

use self::report::Report;
use super::client::{self, format_arg, host_arg, wants_json};
use crate::identity::KERNEL_MARK;
use crate::instance_lock::is_daemon_running;
use crate::settings::Settings;

pub fn command() -> Command {
    Command::new("doctor")
        .about("Check this host, and the paths to the other nodes")
        .long_about(
            "Check this host, and the paths to the other nodes.\n\n\
             Checks the kernel, programs, cgroups, other engines and their leftovers, the firewall, the settings, the \
             clock, the disk, the databases, the daemon, forwarding and routes. \
             In a swarm or mesh, also checks this node, and the ports and the path MTU to each \
             other node. Says what to do about each finding, and changes nothing.\n\n\
             If pontoon subnet runs, checks its network too. On a host without Pontoon's daemon, or if --host names the agent's \
             socket, checks only that.\n\n\
             Exits with status 1 if there is a problem.",
        )
        .arg(host_arg())
        .arg(format_arg())
        .arg(Arg::new("flags").last(true).num_args(0..).help("The daemon's flags, if it has any besides daemon.json"))
}

/// Returns whether no problem was found.
#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches) -> Result<bool> {
    if !rustix::process::geteuid().is_root() {
        bail!("cannot read the firewall and the engines' files: run this as root");
    }
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let flags = matches.get_many::<String>("flags").into_iter().flatten();
    let settings = Settings::with_flags(flags.map(String::as_str));
    // A request would make systemd start a daemon that is stopped.
    let is_running = is_daemon_running(KERNEL_MARK);
    let mut report = Report::default();
    let host = client::host(matches);
    let is_named = flannel::is_socket_of_agent(&host);
    let agent = if is_named {
        Some(host.clone())
    } else {
        client::agent(matches)
    };
    if agent.is_none() || (is_running && !is_named) {
        host::check(&mut report, &settings, is_running).await;
        if is_running {
            routing::check(&mut report, &host).await;
            nodes::check(&mut report, &host).await;
        }
    }
    if let Some(agent) = agent {
        flannel::check(&mut report, &agent).await;
    }
    if wants_json(matches) {
        println!("{}", serde_json::to_string(&report)?);
    } else {
        print!("{report}");
    }
    Ok(report.is_fine())
}
