//! `pontoon mesh`: adds, upgrades, lists and removes the hosts of a mesh.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use encodings::percent;
use engine_types::pontoon::{MeshHost, MeshHostState};
use install::nodes::{MeshAdd, MeshHosts, interruptible, leave_mesh, upgrade_mesh};

use super::client::{format_arg, host, host_arg, request, wants_json};
use super::node::{access, hosts_arg, ssh_args, strings, timeout, timeout_arg};
use super::table::Table;
use crate::daemon::without_engine;

pub fn command() -> Command {
    Command::new("mesh")
        .about("Add, upgrade, list and remove the hosts of a mesh, which may keep Docker")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(add_command())
        .subcommand(upgrade_command())
        .subcommand(
            Command::new("ls")
                .about("List the hosts, and how this one reaches them")
                .long_about(
                    "List the hosts, and how this one reaches them.\n\n\
                     A host is direct, relayed by another, or unreachable. ENDPOINT is its address or the relay's, \
                     with /tcp where UDP does not pass. KEYS is session once the two have agreed on packet keys.",
                )
                .arg(host_arg())
                .arg(format_arg()),
        )
        .subcommand(leave_command())
        .subcommand(
            Command::new("rm")
                .about("Remove a host that is permanently lost")
                .long_about(
                    "Remove a host that is permanently lost.\n\n\
                     Its addresses can be used again as soon as all other hosts of the mesh are connected. If the host comes \
                     back, it stays out of the mesh, so that nobody reaches its outdated containers. Beside Docker, pontoon mesh add \
                     lets it in again. With Pontoon's engine, it joins as a new one once you have stopped its containers on the \
                     mesh's networks.",
                )
                .arg(Arg::new("name").required(true).value_name("HOST").help("Name or id of the host"))
                .arg(host_arg()),
        )
        .subcommand(without_engine::command())
}

fn upgrade_command() -> Command {
    Command::new("upgrade")
        .about("Replace the binary of the mesh's hosts by this one, over ssh")
        .long_about(
            "Replace the binary of the mesh's hosts by this one, over ssh.\n\n\
             Checks all hosts first, and refuses if one is older than the release before this one. \
             Then upgrades one after the other, and stops at the first that does not reach the others \
             again. Containers keep running. The hosts may run Docker or Pontoon's engine. No host is added or let back in.",
        )
        .arg(hosts_arg().help("Hosts, as ssh names them; localhost for this one [default: all, as mesh add has reached them]"))
        .arg(host_arg())
        .args(ssh_args())
        .arg(timeout_arg())
}

fn add_command() -> Command {
    Command::new("add")
        .about("Make a mesh of hosts that run Docker 28 or later, or Pontoon's engine, over ssh")
        .long_about(
            "Make a mesh of hosts that run Docker 28 or later, or Pontoon's engine, over ssh.\n\n\
             Beside Docker, it installs this binary as the service pontoon-mesh. Pontoon's engine gets the settings mesh and \
             mesh-password-file in its daemon.json, and is restarted. Neither dockerd nor a container is restarted. The command \
             then waits until the hosts reach each other. One host needs port 6783 open, for TCP and UDP; the others may be behind NAT.\n\n\
             To add a host to a mesh, name one of its hosts too. Those on which Pontoon runs already keep their binary: mesh upgrade replaces it.\n\n\
             Beside Docker, a host that was removed, cloned or restored from a snapshot stays out of the mesh until you name it here. If it has \
             containers on the mesh's networks, first remove those whose data is outdated, and add --readmit.",
        )
        .arg(hosts_arg().required(true).help("Hosts, as ssh names them; localhost for this one"))
        .arg(Arg::new("via").long("via").value_name("ADDRESS").action(ArgAction::Append).help("Name or address at which the others reach a host of the mesh [default: the addresses that ssh uses]"))
        .arg(Arg::new("password-file").long("password-file").value_name("FILE").value_parser(value_parser!(PathBuf)).help("File with the password of a mesh that exists [default: that of a named host, or a new one]"))
        .arg(Arg::new("engine").long("engine").action(ArgAction::SetTrue).help("Install Pontoon's engine on the hosts that have neither it nor Docker"))
        .arg(Arg::new("readmit").long("readmit").action(ArgAction::SetTrue).help("Beside Docker: let the containers of a removed, cloned or restored host back in, and restart them with new addresses"))
        .args(ssh_args())
        .arg(timeout_arg())
}

fn leave_command() -> Command {
    Command::new("leave")
        .about("Take hosts out of their mesh, over ssh")
        .long_about(
            "Take hosts out of their mesh, over ssh.\n\n\
             Beside Docker, it removes all that pontoon mesh add has put there. Pontoon's engine loses the mesh's settings, and \
             stays with its containers.",
        )
        .arg(
            hosts_arg()
                .default_value("localhost")
                .help("Hosts, as ssh names them"),
        )
        .arg(
            Arg::new("force")
                .long("force")
                .action(ArgAction::SetTrue)
                .help("Disconnect the containers that are on the mesh's networks"),
        )
        .args(ssh_args())
}

#[tokio::main(flavor = "current_thread")]
async fn add(matches: &ArgMatches) -> Result<()> {
    let read = |file: &PathBuf| {
        let shown = file.display();
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {shown}"))?;
        if text.starts_with('\u{feff}') {
            eprintln!(
                "warning: {shown} begins with a byte order mark, which is a part of the password"
            );
        }
        anyhow::Ok(text)
    };
    let add = MeshAdd {
        hosts: strings(matches, "hosts"),
        via: strings(matches, "via"),
        readmit: matches.get_flag("readmit"),
        may_install: matches.get_flag("engine"),
        password: matches.get_one("password-file").map(read).transpose()?,
        timeout: timeout(matches),
    };
    interruptible(add.run(&access(matches)?)).await
}

#[tokio::main(flavor = "current_thread")]
async fn upgrade(matches: &ArgMatches) -> Result<()> {
    let named = strings(matches, "hosts");
    let hosts = if named.is_empty() {
        MeshHosts::KnownTo(host(matches)?)
    } else {
        ensure!(
            matches.value_source("host") != Some(ValueSource::CommandLine),
            "--host finds all hosts of a mesh, and the arguments name some: choose one"
        );
        MeshHosts::Named(named)
    };
    interruptible(upgrade_mesh(hosts, timeout(matches), &access(matches)?)).await
}

#[tokio::main(flavor = "current_thread")]
async fn leave(matches: &ArgMatches) -> Result<()> {
    interruptible(leave_mesh(
        &strings(matches, "hosts"),
        matches.get_flag("force"),
        &access(matches)?,
    ))
    .await
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    match matches.subcommand() {
        Some(("add", matches)) => add(matches)?,
        Some(("upgrade", matches)) => upgrade(matches)?,
        Some(("leave", matches)) => leave(matches)?,
        Some(("serve", matches)) => without_engine::run(matches)?,
        Some(("ls", matches)) => {
            let body = request(matches, "GET", "/pontoon/mesh")?;
            let hosts: Vec<MeshHost> = serde_json::from_slice(&body)?;
            match wants_json(matches) {
                true => println!("{}", serde_json::to_string(&hosts)?),
                false => print!("{}", table(&hosts)),
            }
        }
        Some(("rm", matches)) => {
            let name = matches.get_one::<String>("name").map_or("", String::as_str);
            ensure!(!name.is_empty(), "the host's name is empty");
            let path = format!("/pontoon/mesh/{}", percent::encode(name));
            request(matches, "DELETE", &path)?;
            println!("{name}");
        }
        _ => {}
    }
    Ok(())
}

fn table(hosts: &[MeshHost]) -> String {
    let table = Table {
        widths: [16, 20, 15, 11, 22, 10, 0],
        gap: 2,
    };
    let mut text = table.line([
        "ID",
        "NAME",
        "ADDRESS",
        "STATE",
        "ENDPOINT",
        "ROUND TRIP",
        "KEYS",
    ]);
    for host in hosts {
        let state = match host.state {
            MeshHostState::Own => "this host",
            MeshHostState::Direct => "direct",
            MeshHostState::Relayed => "relayed",
            MeshHostState::Unreachable => "unreachable",
        };
        let round_trip = match host.round_trip_us {
            0 => String::new(),
            us => format!("{:.1} ms", us as f64 / 1000.0),
        };
        text += &table.line([
            host.id.as_str(),
            &host.name,
            &host.address,
            state,
            &host.endpoint,
            &round_trip,
            &host.keys,
        ]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_shown_with_the_way_to_them() {
        let host = |name: &str, state, endpoint: &str, round_trip_us| MeshHost {
            id: "00c0ffee00c0ffee".into(),
            name: name.into(),
            address: "240.67.1.2".into(),
            state,
            endpoint: endpoint.into(),
            round_trip_us,
            keys: if endpoint.is_empty() { "" } else { "session" }.into(),
        };
        let hosts = [
            host("h1", MeshHostState::Own, "", 0),
            host("h2", MeshHostState::Relayed, "192.0.2.7:6783", 1250),
        ];
        assert_eq!(
            table(&hosts),
            "ID                NAME                  ADDRESS          STATE        ENDPOINT                ROUND TRIP  KEYS\n\
             00c0ffee00c0ffee  h1                    240.67.1.2       this host\n\
             00c0ffee00c0ffee  h2                    240.67.1.2       relayed      192.0.2.7:6783          1.2 ms      session\n"
        );
    }
}
