//! `pontoon mesh`: lists the hosts of the mesh that the running daemon is in, and removes hosts that are gone.

use anyhow::Result;
use clap::{Arg, ArgMatches, Command};
use engine_types::pontoon::{MeshHost, MeshHostState};

use super::client::{format_arg, host_arg, percent_encode, request, wants_json};
use super::table::Table;

pub fn command() -> Command {
    Command::new("mesh")
        .about("Show and remove the hosts of a mesh (see `pontoon daemon --mesh`)")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            Command::new("ls")
                .about("List the hosts, and how this one reaches them")
                .long_about(
                    "List the hosts, and how this one reaches them.\n\n\
                     A host is direct, relayed by another, or unreachable. The endpoint is its address or the relay's, \
                     with /tcp where UDP does not pass. KEYS is session once the two have agreed on packet keys.",
                )
                .arg(host_arg())
                .arg(format_arg()),
        )
        .subcommand(
            Command::new("rm")
                .about("Remove a host that is gone for good")
                .long_about(
                    "Remove a host that is gone for good.\n\n\
                     Its addresses can be used again as soon as all other hosts of the mesh are connected. If the host comes \
                     back, it joins as a new one once its containers have left the mesh's networks.",
                )
                .arg(Arg::new("name").required(true).value_name("HOST").help("Name or id of the host"))
                .arg(host_arg()),
        )
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    match matches.subcommand() {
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
            let path = format!("/pontoon/mesh/{}", percent_encode(name));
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
