//! `pontoon node`: adds, upgrades and removes the nodes of a swarm, over ssh.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use install::SettingChanges;
use install::nodes::{Access, Add, Leave, Release, Upgrade, interruptible, remove_node};
use serde_json::Value;

use super::client::{self, host_arg};
use super::node_ls;
use super::swarm::seconds;

const NODES: &str = "Nodes, as ssh or docker node ls names them [default: all, as node add has reached them, or else at their addresses in the swarm]";

pub fn command() -> Command {
    let hosts = hosts_arg();
    let flag = |name| Arg::new(name).long(name).action(ArgAction::SetTrue);
    let add = Command::new("add")
        .about("Install Pontoon on servers over ssh, and join them to the swarm")
        .long_about(
            "Install Pontoon on servers over ssh, and join them to the swarm.\n\n\
             Logs in with the system's ssh, and becomes root with sudo. Checks each host with pontoon doctor, installs this \
             program, joins with a token for one use, and waits until a packet has crossed an overlay. If a step fails, that \
             host's changes are taken back. A host with Docker is left alone, and a node of the swarm is only checked.\n\n\
             For hosts behind NAT, use --init --anywhere, or run pontoon swarm anywhere on first.",
        )
        .arg(hosts.clone().required(true).help("Servers, as ssh names them; HOST:PORT for another port"))
        .arg(flag("manager").help("Make them managers"))
        .arg(flag("init").help("Start a new swarm, with the first host as its manager, and create a Docker context for it"))
        .arg(flag("anywhere").requires("init").help("Switch pontoon swarm anywhere on in the new swarm"))
        .arg(
            Arg::new("advertise-addr")
                .long("advertise-addr")
                .value_name("INTERFACE")
                .help("Interface by which other nodes reach each host, or the address of a single host"),
        );
    let upgrade = Command::new("upgrade")
        .about("Replace the binary of the swarm's nodes by this one, over ssh")
        .long_about(
            "Replace the binary of the swarm's nodes by this one, over ssh.\n\n\
             Checks all nodes first, and refuses if one is older than the release before this one. \
             Then upgrades one after the other, managers last, and stops at the first that does not \
             come back. Containers keep running. A node with a .deb or .rpm gets the new package, which needs --from.",
        )
        .arg(hosts.clone().help(NODES));
    let set = Command::new("set")
        .about("Change settings in the daemon.json of the swarm's nodes, over ssh")
        .long_about(
            "Change settings in the daemon.json of the swarm's nodes, over ssh.\n\n\
             Checks the new settings on all nodes first. Then restarts one daemon after the other, managers last. Containers keep \
             running. A node that does not come back gets its previous settings again, and the command stops there.",
        )
        .arg(
            Arg::new("settings")
                .value_name("KEY=VALUE")
                .num_args(1..)
                .value_parser(setting)
                .required_unless_present("unset")
                .help("Key of daemon.json, and its whole new value as JSON or plain text, such as 'dns=[\"10.0.0.2\"]' or log-driver=journald"),
        )
        .arg(Arg::new("unset").long("unset").value_name("KEY").action(ArgAction::Append).help("Remove this key"))
        .arg(hosts.clone().long("node").num_args(1).action(ArgAction::Append).help(NODES));
    let leave = Command::new("leave")
        .about("Drain nodes, take them out of the swarm and remove Pontoon from them, over ssh")
        .long_about(
            "Drain nodes, take them out of the swarm and remove Pontoon from them, over ssh.\n\n\
             Checks all hosts first. Then moves their tasks, and waits until those run elsewhere. If one does not, the nodes \
             stay in the swarm and get their previous availability. A manager is demoted. Images, volumes and settings stay on the hosts.\n\n\
             To end a swarm, name all its nodes and add --force.",
        )
        .arg(hosts.required(true).help("Nodes, as ssh or docker node ls names them; localhost for this one"))
        .arg(Arg::new("move-to").long("move-to").value_name("NODE").help("First move the services that have data there to this node, with their data"))
        .arg(flag("force").help("Also if a container or job would not run again, a service has data there, or a task runs nowhere else"));
    let remove = Command::new("rm")
        .about("Remove a node that is permanently lost")
        .long_about(
            "Remove a node that is permanently lost.\n\n\
             The node has to be down. A manager is demoted first, which needs a quorum of the others.",
        )
        .arg(Arg::new("name").required(true).value_name("NODE").help("Host name, address or id of the node"));
    let manager = host_arg().help("Manager to ask: unix:///path, tcp://host:port or ssh://user@host [default: this host's daemon, or else that of Docker's context]");
    let over_ssh = |command: Command| command.arg(&manager).args(ssh_args()).arg(timeout_arg());
    Command::new("node")
        .about("Add, upgrade, configure, list and remove the nodes of a swarm")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(over_ssh(add))
        .subcommand(over_ssh(upgrade))
        .subcommand(over_ssh(set))
        .subcommand(node_ls::command())
        .subcommand(over_ssh(leave))
        .subcommand(over_ssh(remove))
        .subcommand(Command::new("agent").hide(true))
}

pub(super) fn hosts_arg() -> Arg {
    Arg::new("hosts")
        .value_name("[USER@]HOST")
        .num_args(1..)
        .value_parser(destination)
}

pub(super) fn ssh_args() -> [Arg; 2] {
    [
        Arg::new("from")
            .long("from")
            .value_name("DIR")
            .value_parser(value_parser!(PathBuf))
            .help("Directory with this release's archives and packages, for hosts that need another file than this binary"),
        Arg::new("ssh-option")
            .long("ssh-option")
            .short('o')
            .value_name("KEY=VALUE")
            .action(ArgAction::Append)
            .help("Option for ssh, such as User=admin or IdentityFile=key"),
    ]
}

pub(super) fn timeout_arg() -> Arg {
    Arg::new("timeout")
        .long("timeout")
        .value_name("DURATION")
        .default_value("60s")
        .value_parser(seconds)
        .help("How long to wait for each step on a host")
}

pub(super) fn strings(matches: &ArgMatches, name: &str) -> Vec<String> {
    matches
        .get_many(name)
        .into_iter()
        .flatten()
        .cloned()
        .collect()
}

pub(super) fn access(matches: &ArgMatches) -> Result<Access> {
    let options = strings(matches, "ssh-option").into_iter();
    Ok(Access {
        ssh_arguments: options.flat_map(|option| ["-o".into(), option]).collect(),
        release: Release::new(matches.get_one("from").cloned())?,
        password: Default::default(),
    })
}

fn destination(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.starts_with('-') || text.contains(char::is_whitespace) {
        return Err("want HOST, USER@HOST or USER@HOST:PORT");
    }
    Ok(text.into())
}

fn setting(text: &str) -> Result<(String, Value), String> {
    let (key, value) = text.split_once('=').ok_or("want KEY=VALUE")?;
    match serde_json::from_str(value) {
        Ok(value) => Ok((key.into(), value)),
        Err(error) if value.starts_with(['[', '{']) => Err(format!("invalid JSON: {error}")),
        Err(_) => Ok((key.into(), value.into())),
    }
}

fn changes(matches: &ArgMatches) -> SettingChanges {
    let removed = strings(matches, "unset").into_iter().map(|key| (key, None));
    let set = matches
        .get_many::<(String, Value)>("settings")
        .into_iter()
        .flatten();
    removed
        .chain(set.map(|(key, value)| (key.clone(), Some(value.clone()))))
        .collect()
}

pub(super) fn timeout(matches: &ArgMatches) -> Duration {
    Duration::from_secs(matches.get_one("timeout").copied().unwrap_or_default())
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches, command_line: Command) -> Result<()> {
    match matches.subcommand() {
        Some(("add", m)) => add(m).await,
        Some((command @ ("upgrade" | "set"), m)) => {
            let upgrade = Upgrade {
                settings: (command == "set").then(|| changes(m)),
                hosts: strings(m, "hosts"),
                manager: client::host(m)?,
                timeout: timeout(m),
            };
            interruptible(upgrade.run(&access(m)?)).await
        }
        Some(("ls", m)) => node_ls::run(m).await,
        Some(("leave", m)) => {
            let leave = Leave {
                hosts: strings(m, "hosts"),
                manager: client::host(m)?,
                force: m.get_flag("force"),
                move_to: m.get_one::<String>("move-to").cloned(),
                timeout: timeout(m),
            };
            interruptible(leave.run(&access(m)?)).await
        }
        Some(("rm", m)) => {
            let name = m.get_one::<String>("name").map_or("", String::as_str);
            interruptible(remove_node(
                &client::host(m)?,
                name,
                timeout(m),
                &access(m)?,
            ))
            .await?;
            println!("{name}");
            Ok(())
        }
        _ => {
            install::agent::serve(
                crate::manual::files(command_line)?,
                crate::settings::dockerd::unit_mesh,
                crate::settings::edit::plan,
            )
            .await
        }
    }
}

async fn add(m: &ArgMatches) -> Result<()> {
    let access = access(m)?;
    let hosts = strings(m, "hosts");
    let is_new = m.get_flag("init");
    ensure!(
        !is_new || m.value_source("host") != Some(ValueSource::CommandLine),
        "--init starts a new swarm, and --host names one that exists: choose one"
    );
    let advertise_addr: String = m.get_one("advertise-addr").cloned().unwrap_or_default();
    ensure!(
        hosts.len() == 1 || advertise_addr.parse::<IpAddr>().is_err(),
        "several hosts cannot advertise one address: name an interface, or add them one by one"
    );
    let add = Add {
        hosts,
        manager: (!is_new).then(|| client::host(m)).transpose()?,
        anywhere: m.get_flag("anywhere"),
        as_managers: m.get_flag("manager"),
        advertise_addr,
        timeout: timeout(m),
    };
    interruptible(add.run(&access)).await
}
