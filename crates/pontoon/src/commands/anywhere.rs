//! `pontoon swarm anywhere`: moves all traffic between a swarm's nodes into the tunnel, or back.

use std::time::Duration;

use anyhow::Result;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use encodings::printable;
use swarm_node::{Phase, Switch, Switched};

use super::client::{self, format_arg, host_arg, wants_json};

const PATH: &str = "/pontoon/anywhere";
const ENCRYPTION: &str = "/pontoon/encryption";
/// Longer than a manager waits for the nodes.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(200);

pub fn command() -> Command {
    let port = |name| {
        Arg::new(name)
            .long(name)
            .value_name("PORT")
            .value_parser(value_parser!(u16).range(1..))
    };
    let force = Arg::new("force").long("force").action(ArgAction::SetTrue);
    let on = Command::new("on")
        .about("Move all traffic between the nodes into the tunnel, or change its ports")
        .long_about(
            "Move all traffic between the nodes into the tunnel, or change its ports.\n\n\
             First open both ports on the managers. If a node that is up does not reach the \
             tunnel, the command names it and goes back. It refuses while a node of Docker \
             is a member. No task is replaced.",
        )
        .arg(port("port").help("UDP port of every node [default: as before, at first 6783]"))
        .arg(port("tcp-port").help(
            "TCP port of managers and relays, for nodes whose UDP is blocked, such as 443 \
             [default: as before, at first 6783]",
        ))
        .arg(force.clone().help("Go on even if that cuts nodes off"));
    let off = Command::new("off")
        .about("Return to Docker's ports and protocols")
        .long_about(
            "Return to Docker's ports and protocols.\n\n\
             First open 7946/tcp, 7946/udp and 4789/udp between all nodes, and 4500/udp for \
             encrypted networks. This ends the encryption of all other networks. No task is replaced. \
             A swarm with a public address needs pontoon swarm encryption off instead.",
        )
        .arg(force.help("Go on even if that cuts nodes off, such as those behind NAT"));
    Command::new("anywhere")
        .about("Let nodes join from behind any NAT, and encrypt everything between nodes")
        .long_about(
            "Let nodes join from behind any NAT, and encrypt everything between nodes.\n\n\
             While this is on, overlay networks and gossip run in a tunnel, which takes the best \
             path to each node: the LAN, direct by hole punching, a relay, or TCP. pontoon node ls \
             shows the paths. Workers need no open port. Managers need 2377/tcp, 6783/udp and \
             6783/tcp, and must reach each other.\n\n\
             Run on or off on a manager. Without them, any node prints the state: off, on, or \
             standby during a change.",
        )
        .arg(host_arg().global(true))
        .arg(format_arg().global(true))
        .subcommand(on)
        .subcommand(off)
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches) -> Result<()> {
    let host = client::host(matches)?;
    let mut switch = state(&host).await?;
    if let Some((word, matches)) = matches.subcommand() {
        let is_on = word == "on";
        let mut path = format!("{PATH}/{word}?force={}", matches.get_flag("force"));
        for name in ["port", "tcp-port"] {
            if is_on && let Some(port) = matches.get_one::<u16>(name) {
                path += &format!("&{name}={port}");
            }
        }
        let body = tokio::select! {
            body = api_client::ask(&host, "POST", &path, TIMEOUT) => body?,
            never = show_progress(&host, switch.phase, is_on) => never,
        };
        let switched: Switched = serde_json::from_slice(&body)?;
        for warning in &switched.warnings {
            eprintln!("warning: {}", printable(warning));
        }
        switch = switched.switch;
    }
    if wants_json(matches) {
        println!("{}", serde_json::to_string(&switch)?);
    } else {
        println!("{}", describe(switch));
    }
    Ok(())
}

/// Runs `pontoon swarm encryption`, which may switch the tunnel too.
#[tokio::main(flavor = "current_thread")]
pub async fn run_encryption(matches: &ArgMatches) -> Result<()> {
    let host = client::host(matches)?;
    if let Some(word) = matches.get_one::<String>("state") {
        let is_on = word == "on";
        let path = format!("{ENCRYPTION}?on={is_on}");
        let phase = state(&host).await?.phase;
        tokio::select! {
            done = api_client::ask(&host, "POST", &path, TIMEOUT) => done?,
            never = show_progress(&host, phase, is_on) => never,
        };
    }
    let body = api_client::ask(&host, "GET", ENCRYPTION, client::TIMEOUT).await?;
    let is_on: bool = serde_json::from_slice(&body)?;
    println!("{}", if is_on { "on" } else { "off" });
    if is_on && state(&host).await?.phase != Phase::On {
        eprintln!(
            "The tunnel is not on: it starts once one of several nodes has a public address. pontoon doctor reports what holds it up"
        );
    }
    Ok(())
}

async fn state(host: &str) -> Result<Switch> {
    let body = api_client::ask(host, "GET", PATH, client::TIMEOUT).await?;
    Ok(serde_json::from_slice(&body)?)
}

/// Prints a line whenever the swarm enters another phase.
async fn show_progress(host: &str, mut phase: Phase, is_on: bool) -> ! {
    // Each request by ssh is a login, which may ask for a password.
    if host.starts_with("ssh://") {
        eprintln!("waiting for the nodes");
        std::future::pending::<!>().await;
    }
    loop {
        tokio::time::sleep(POLL).await;
        if let Ok(switch) = state(host).await
            && switch.phase != phase
        {
            phase = switch.phase;
            let step = match phase {
                Phase::Standby if is_on => "starting the tunnel, and checking each node's paths",
                Phase::Standby => "moving the traffic out of the tunnel",
                Phase::On => "moving the traffic into the tunnel",
                Phase::Off => "stopping the tunnel",
            };
            eprintln!("{}", printable(step));
        }
    }
}

fn describe(switch: Switch) -> String {
    let ports = format!("{}/udp and {}/tcp", switch.port, switch.tcp_port);
    match switch.phase {
        Phase::Off => "off".into(),
        Phase::Standby => format!(
            "standby at {ports}: a change is under way; if it was interrupted, run on or off again"
        ),
        Phase::On => format!("on at {ports}"),
    }
}
