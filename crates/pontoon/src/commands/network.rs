//! `pontoon network`: shared networks, and the host's own addresses on them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Result, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use cnm::{Exposed, Exposure};
use encodings::{percent, printable};
use engine_types::network::{CreateOptions, CreateRequest, IPAM, IPAMConfig, Inspect};
use ipnet::IpNet;
use serde::Serialize;

use super::client::{
    TIMEOUT, format_arg, host, host_arg, local_host, local_host_arg, request, request_to,
    wants_json,
};
use super::table::Table;
use super::{clear, explain};

pub fn command() -> Command {
    let named = |name: &'static str, about: &'static str| {
        Command::new(name)
            .about(about)
            .arg(
                Arg::new("network")
                    .required(true)
                    .help("Name of the network"),
            )
            .arg(host_arg())
    };
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    let list = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name(value)
            .action(ArgAction::Append)
            .help(help)
    };
    let create = named(
        "create",
        "Create an overlay network on all hosts, also on those that run Docker",
    )
    .arg(list("subnet", "CIDR", "Subnet [default: a free one]").value_parser(value_parser!(IpNet)))
    .arg(
        list(
            "ip-range",
            "CIDR",
            "Part of a subnet for the containers that choose no address",
        )
        .value_parser(value_parser!(IpNet)),
    )
    .arg(
        list(
            "opt",
            "KEY=VALUE",
            "Option of the network, as in docker network create",
        )
        .short('o')
        .value_parser(option),
    )
    .arg(flag("ipv6", "Give containers IPv6 addresses too"))
    .arg(flag("internal", "Give containers no way out"));
    let about_this_host = |name, about| named(name, about).mut_arg("host", |_| local_host_arg());
    let expose = about_this_host("expose", "Give this host an address on an overlay network")
        .long_about(
            "Give this host an address on an overlay network.\n\n\
             The host's programs then reach its containers and services, also after a reboot. With systemd-resolved, they find \
             them as NAME.NETWORK.pontoon.internal; the name server is 127.0.0.11. Policies name the host as \"host HOSTNAME\". \
             A swarm's network has to be attachable. Prints the address.",
        )
        .arg(list("ip", "ADDRESS", "Address of the host [default: a free one]").value_parser(value_parser!(IpAddr)))
        .arg(flag("inbound", "Let containers connect to the host's ports at that address"))
        .arg(list("forward", "CIDR", "Let the machines of this subnet reach the network under that address").value_parser(value_parser!(IpNet)));
    Command::new("network")
        .about("Manage the networks of a mesh, put the host on a network, and explain connectivity")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(create)
        .subcommand(
            Command::new("ls")
                .about("List the overlay networks, with this host's addresses on them")
                .arg(host_arg())
                .arg(format_arg()),
        )
        .subcommand(named(
            "rm",
            "Remove an unused overlay network from all hosts",
        ))
        .subcommand(expose)
        .subcommand(about_this_host(
            "hide",
            "Take this host's address on an overlay network away",
        ))
        .subcommand(explain::command())
        .subcommand(clear::command())
}

fn option(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("want KEY=VALUE")?;
    Ok((key.into(), value.into()))
}

/// Returns whether no problem was found.
pub fn run(matches: &ArgMatches) -> Result<bool> {
    match matches.subcommand() {
        Some(("explain", matches)) => return explain::run(matches),
        Some(("clear", matches)) => clear::run(matches)?,
        Some(("create", matches)) => create(matches)?,
        Some(("ls", matches)) => list(matches)?,
        Some(("expose", matches)) => expose(matches)?,
        Some(("rm", matches)) => remove(matches)?,
        Some(("hide", matches)) => {
            request_to(
                &local_host(matches),
                "DELETE",
                &format!("/pontoon/exposed/{}", percent::encode(&name(matches))),
            )?;
        }
        _ => {}
    }
    Ok(true)
}

/// Fails at Docker's own socket, which has the routes for networks too, with another meaning.
fn exposures(matches: &ArgMatches) -> Result<Vec<Exposure>> {
    Ok(serde_json::from_slice(&request(
        matches,
        "GET",
        "/pontoon/exposed",
    )?)?)
}

fn remove(matches: &ArgMatches) -> Result<()> {
    let name = name(matches);
    ensure!(
        exposures(matches)?.iter().all(|own| own.network != name),
        "this host has an address on network {name}: run pontoon network hide {name} first, on each host that has one"
    );
    request(
        matches,
        "DELETE",
        &format!("/networks/{}", percent::encode(&name)),
    )?;
    settle_and_print(matches);
    Ok(())
}

fn name(matches: &ArgMatches) -> String {
    matches.get_one("network").cloned().unwrap_or_default()
}

fn all<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, flag: &str) -> Vec<T> {
    matches
        .get_many(flag)
        .into_iter()
        .flatten()
        .cloned()
        .collect()
}

#[tokio::main(flavor = "current_thread")]
async fn post(host: &str, path: &str, body: &impl Serialize) -> Result<Vec<u8>> {
    api_client::ask_with_json(host, "POST", path, serde_json::to_string(body)?, TIMEOUT).await
}

fn create(matches: &ArgMatches) -> Result<()> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    ensure!(
        name(matches).chars().all(is_plain),
        "a network's name is part of DNS names: use only letters, digits, and the characters _ . -"
    );
    let mut ranges = all::<IpNet>(matches, "ip-range");
    let config = Vec::from_iter(all::<IpNet>(matches, "subnet").iter().map(|subnet| {
        IPAMConfig {
            subnet: (*subnet).into(),
            ip_range: ranges
                .extract_if(.., |range| subnet.contains(&*range))
                .next()
                .into(),
            ..IPAMConfig::default()
        }
    }));
    ensure!(
        ranges.is_empty(),
        "each --ip-range needs a --subnet of its own that contains it"
    );
    let create_options = CreateOptions {
        driver: "overlay".into(),
        attachable: true,
        enable_ipv6: Some(matches.get_flag("ipv6")),
        internal: matches.get_flag("internal"),
        ipam: Some(IPAM {
            config: Some(config),
            ..IPAM::default()
        }),
        options: Some(BTreeMap::from_iter(all::<(String, String)>(matches, "opt"))),
        ..CreateOptions::default()
    };
    // This refuses Docker's own socket.
    exposures(matches)?;
    post(
        &host(matches)?,
        "/networks/create",
        &CreateRequest {
            create_options,
            name: name(matches),
            check_duplicate: None,
        },
    )?;
    settle_and_print(matches);
    Ok(())
}

/// Waits for the other hosts. Those that are away follow later.
fn settle_and_print(matches: &ArgMatches) {
    let warnings = request(matches, "POST", "/pontoon/settle")
        .and_then(|body| Ok(serde_json::from_slice(&body)?));
    warn(&warnings.unwrap_or_else(|error| vec![format!("{error:#}")]));
    println!("{}", name(matches));
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {}", printable(warning));
    }
}

fn expose(matches: &ArgMatches) -> Result<()> {
    let wanted = Exposure {
        network: name(matches),
        addresses: all(matches, "ip"),
        inbound: matches.get_flag("inbound"),
        forward: all(matches, "forward"),
        ..Exposure::default()
    };
    let exposed: Exposed =
        serde_json::from_slice(&post(&local_host(matches), "/pontoon/exposed", &wanted)?)?;
    for address in exposed.exposure.addresses {
        println!("{address}");
    }
    warn(&exposed.warnings);
    Ok(())
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    subnets: Vec<String>,
    host: Option<Exposure>,
}

fn list(matches: &ArgMatches) -> Result<()> {
    let exposures = exposures(matches)?;
    let mut networks: Vec<Inspect> =
        serde_json::from_slice(&request(matches, "GET", "/networks")?)?;
    networks.retain(|network| network.driver == "overlay");
    networks.sort_by(|a, b| a.name.cmp(&b.name));
    let listed = networks.into_iter().map(|network| Listed {
        host: exposures
            .iter()
            .find(|own| own.network_id == network.id)
            .cloned(),
        subnets: network
            .ipam
            .config
            .into_iter()
            .flatten()
            .map(|config| config.subnet.to_string())
            .collect(),
        id: network.id,
        name: network.name,
    });
    if wants_json(matches) {
        println!("{}", serde_json::to_string(&Vec::from_iter(listed))?);
        return Ok(());
    }
    let table = Table {
        widths: [20, 20, 0],
        gap: 2,
    };
    print!("{}", table.line(["NAME", "SUBNETS", "THIS HOST"]));
    for network in listed {
        let own = network.host.unwrap_or_default();
        let mut words = Vec::from_iter(own.addresses.iter().map(IpAddr::to_string));
        words.extend(own.inbound.then(|| "inbound".into()));
        words.extend(own.forward.iter().map(|subnet| format!("forward {subnet}")));
        print!(
            "{}",
            table.line([
                network.name.as_str(),
                &network.subnets.join(", "),
                &words.join(", ")
            ])
        );
    }
    Ok(())
}
