//! `pontoon attach` and `pontoon detach`: connect a container to a bridge or interface of the host, beside its networks.

use anyhow::{Context as _, Result};
use clap::{Arg, ArgMatches, Command};
use encodings::percent;
use engine_types::pontoon::AttachedInterface;

use super::client::{local_host, local_host_arg, request_to};

pub fn attach() -> Command {
    let arg = |name: &'static str, value, help| Arg::new(name).value_name(value).help(help);
    Command::new("attach")
        .about("Connect a container to a bridge or interface of the host, and print the new name")
        .arg(arg("container", "CONTAINER", "Name or id").required(true))
        .arg(
            arg(
                "to",
                "HOST-INTERFACE",
                "A bridge, which is created if its name begins with \"br\"; an interface such as eth1; or a VLAN on it, eth1.50",
            )
            .required(true),
        )
        .arg(
            arg(
                "address",
                "ADDRESS[@GATEWAY]",
                "Address with its prefix length, such as 192.168.1.7/24. With a gateway, the container's default route leads there",
            )
            .required(true),
        )
        .arg(arg("name", "NAME", "Name in the container [default: the first free one of eth1, eth2 …]").long("name"))
        .arg(arg("mac", "MAC", "MAC address [default: derived from the address]").long("mac"))
        .arg(local_host_arg())
}

pub fn detach() -> Command {
    let arg = |name: &'static str, value, help| {
        Arg::new(name).value_name(value).help(help).required(true)
    };
    Command::new("detach")
        .about("Undo pontoon attach")
        .arg(arg("container", "CONTAINER", "Name or id"))
        .arg(arg(
            "interface",
            "INTERFACE",
            "Its name in the container, or the host's interface that it leads to",
        ))
        .arg(local_host_arg())
}

pub fn run_attach(matches: &ArgMatches) -> Result<()> {
    let (address, gateway) = match value(matches, "address").split_once('@') {
        Some((address, gateway)) => (address, gateway),
        None => (value(matches, "address"), ""),
    };
    let path = query(
        "attach",
        &[
            ("container", value(matches, "container")),
            ("to", value(matches, "to")),
            ("address", address),
            ("gateway", gateway),
            ("name", value(matches, "name")),
            ("mac", value(matches, "mac")),
        ],
    );
    let body = request_to(&local_host(matches), "POST", &path)?;
    let attached: AttachedInterface =
        serde_json::from_slice(&body).context("the daemon's answer is invalid")?;
    println!("{}", attached.name);
    Ok(())
}

pub fn run_detach(matches: &ArgMatches) -> Result<()> {
    let path = query(
        "detach",
        &[
            ("container", value(matches, "container")),
            ("interface", value(matches, "interface")),
        ],
    );
    request_to(&local_host(matches), "POST", &path).map(drop)
}

fn value<'a>(matches: &'a ArgMatches, name: &str) -> &'a str {
    matches.get_one::<String>(name).map_or("", String::as_str)
}

fn query(command: &str, parameters: &[(&str, &str)]) -> String {
    let parameters = parameters
        .iter()
        .map(|(name, value)| format!("{name}={}", percent::encode(value)));
    let parameters: Vec<_> = parameters.collect();
    format!("/pontoon/{command}?{}", parameters.join("&"))
}
