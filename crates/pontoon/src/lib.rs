//! The `pontoon` program.
//!
//! ```text
//!   pontoon daemon            the engine: serves Docker's API, runs containers and their networks     daemon
//!   pontoon install           put this program, its units and its manual on the host                  commands::install
//!   pontoon node              add, upgrade, list and remove a swarm's nodes                           commands::node
//!   pontoon ps                list the containers of all nodes                                        commands::ps
//!   pontoon forward           lead a port on loopback to a task                                       commands::forward
//!   pontoon doctor            check the host, and the paths to the other nodes                        commands::doctor
//!   pontoon drift             ask a running daemon what differs in the kernel                         commands::drift
//!   pontoon network           create shared networks, and give the host an address on them            commands::network
//!   pontoon network explain   ask a running daemon why two containers (do not) reach each other       commands::explain
//!   pontoon network clear     remove what a stopped daemon left in the kernel                         commands::clear
//!   pontoon flows             list who talks to whom                                                  commands::flows
//!   pontoon policy suggest    print the labels that allow just that                                   commands::policy
//!   pontoon policy ls         list the rules of each service                                          commands::policy_ls
//!   pontoon ui                show it as a map in a browser                                           commands::ui
//!   pontoon attach, detach    connect a container to a bridge or interface of the host                commands::attach
//!   pontoon mesh              the same for the hosts of a mesh                                        commands::mesh
//!   pontoon migrate           move the host from Docker to Pontoon, or back                           commands::migrate
//!   pontoon swarm             expiring join tokens, key rotation, approval of expired nodes           commands::swarm
//!   pontoon swarm anywhere    move all traffic between nodes into a tunnel that passes NAT            commands::anywhere
//!   pontoon plugin            serve Pontoon's bridge driver to Docker's own daemon                    commands::plugin
//!   pontoon subnet            lease a subnet for containers and route between hosts, like flanneld    commands::subnet
//!   pontoon lab               run daemons on virtual hosts, to try things out                         commands::lab
//!   pontoon dial-stdio        internal: `-H ssh://` runs it on the daemon's host                      commands::dial_stdio
//!   pontoon relay             internal: the daemon starts it to forward published ports               commands::relay
//!   pontoon resolver          internal: the daemon starts it to answer containers' DNS queries        commands::resolver
//!   pontoon stand-in          internal: announces containers while the daemon is away                 commands::stand_in
//!   pontoon tunnel            internal: the daemon starts it to carry packets between hosts           commands::tunnel
//!   pontoon create …          internal: BuildKit's OCI runtime, which confines the steps of a build    builder
//! ```
//!
//! Called as `pontoond` or `dockerd`, it runs the daemon; as `flanneld`, `pontoon subnet`; as `flannel`, the CNI plugin.
//! Start reading at `daemon`.
//!
//! This crate only parses flags and files (`settings`) and puts the other crates together. It decides nothing about
//! containers, networks or the swarm.

#![forbid(unsafe_code)]

mod commands;
mod daemon;
mod data_root;
mod files;
mod identity;
mod instance_lock;
mod listen;
mod logging;
mod manual;
#[cfg(test)]
mod reference;
mod settings;
mod systemd;
mod ulimits;

use std::process::ExitCode;

use clap::Command;

const EXAMPLE: &str = "Example: make a swarm of three servers, and deploy to it
  pontoon node add --init admin@h1 admin@h2 admin@h3
  docker context use pontoon-h1
  docker stack deploy -c compose.yml app
  pontoon ps";

/// Runs the command that the process was started with.
pub fn run() -> ExitCode {
    let mut args: Vec<String> = std::env::args().collect();
    if let Some((file, rest)) = builder::build_step(&args) {
        let Err(error) = builder::run_build_step(&file, rest);
        eprintln!("pontoon: {error}");
        return ExitCode::FAILURE;
    }
    let program = args
        .first()
        .and_then(|path| path.rsplit('/').next())
        .unwrap_or_default();
    // Service files and test harnesses written for other programs call it by their names, without a subcommand.
    match program {
        "dockerd" | "pontoond" => args.insert(1, "daemon".into()),
        "flannel" => return flannel::cni::run(),
        "flanneld" => args.insert(1, "subnet".into()),
        _ => {}
    }
    if args.get(1).is_some_and(|command| command == "subnet") {
        args = commands::subnet::complete(args);
    }
    let matches = command_line().get_matches_from(args);
    let result = match matches.subcommand() {
        Some(("daemon", m)) => daemon::run(m).map(|()| true),
        Some(("install", m)) => commands::install::run(m, command_line()).map(|()| true),
        Some(("node", m)) => commands::node::run(m, command_line()).map(|()| true),
        Some(("ps", m)) => commands::ps::run(m).map(|()| true),
        Some(("forward", m)) => commands::forward::run(m).map(|()| true),
        Some(("dial-stdio", m)) => commands::dial_stdio::run(m).map(|()| true),
        Some(("doctor", m)) => commands::doctor::run(m),
        Some(("drift", m)) => commands::drift::run(m),
        Some(("network", m)) => commands::network::run(m),
        Some(("flows", m)) => commands::flows::run(m).map(|()| true),
        Some(("policy", m)) => commands::policy::run(m).map(|()| true),
        Some(("ui", m)) => commands::ui::run(m).map(|()| true),
        Some(("attach", m)) => commands::attach::run_attach(m).map(|()| true),
        Some(("detach", m)) => commands::attach::run_detach(m).map(|()| true),
        Some(("mesh", m)) => commands::mesh::run(m).map(|()| true),
        Some(("migrate", m)) => commands::migrate::run(m).map(|()| true),
        Some(("swarm", m)) => commands::swarm::run(m).map(|()| true),
        Some(("plugin", m)) => commands::plugin::run(m).map(|()| true),
        Some(("subnet", m)) => commands::subnet::run(m),
        Some(("stand-in", m)) => commands::stand_in::run(m).map(|()| true),
        Some(("resolver", m)) => commands::resolver::run(m).map(|()| true),
        Some(("relay", m)) => commands::relay::run(m).map(|()| true),
        Some(("tunnel", m)) => commands::tunnel::run(m).map(|()| true),
        Some(("lab", m)) => commands::lab::run(m).map(|()| true),
        _ => Ok(true),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        // The command found a problem and has printed it.
        Ok(false) => ExitCode::FAILURE,
        Err(e) => {
            for line in format!("pontoon: {e:#}").lines() {
                eprintln!("{}", encodings::printable(&line.replace('\t', " ")));
            }
            ExitCode::FAILURE
        }
    }
}

/// The table of all commands and flags, from which the manual pages and `docs/reference.md` are
/// made, too.
pub fn command_line() -> Command {
    let groups = [
        (
            "Set up hosts",
            vec![
                commands::node::command(),
                commands::mesh::command(),
                commands::install::command(),
                commands::migrate::command(),
                commands::lab::command(),
            ],
        ),
        (
            "Run a swarm and its networks",
            vec![
                commands::ps::command(),
                commands::forward::command(),
                commands::swarm::command(),
                commands::network::command(),
                commands::attach::attach(),
                commands::attach::detach(),
            ],
        ),
        (
            "See and limit who talks to whom",
            vec![
                commands::flows::command(),
                commands::ui::command(),
                commands::policy::command(),
            ],
        ),
        (
            "Find faults",
            vec![commands::doctor::command(), commands::drift::command()],
        ),
        (
            "Services, which an init system starts",
            vec![
                settings::flags::command(),
                commands::subnet::command(),
                commands::plugin::command(),
            ],
        ),
    ];
    let mut help = format!("{{about}}\n\n{EXAMPLE}\n\n{{usage-heading}} {{usage}}\n");
    for (title, commands) in &groups {
        help += &format!("\n{title}:\n");
        for command in commands {
            let about = command.get_about().map(ToString::to_string);
            help += &format!("  {:<9}{}\n", command.get_name(), about.unwrap_or_default());
        }
    }
    help += "\nOptions:\n{options}\n\nTo read about a command, run: pontoon COMMAND --help\n";
    Command::new("pontoon")
        .version(identity::VERSION)
        .about("Docker-compatible container engine with multi-host networking")
        .help_template(help)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(groups.into_iter().flat_map(|(_, commands)| commands))
        .subcommand(commands::dial_stdio::command())
        .subcommand(commands::relay::command())
        .subcommand(commands::resolver::command())
        .subcommand(commands::stand_in::command())
        .subcommand(commands::tunnel::command())
}

#[cfg(test)]
mod tests {
    #[test]
    fn command_line_is_consistent() {
        super::command_line().debug_assert();
    }
}
