//! `pontoon lab`: runs daemons on virtual hosts made of network namespaces.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use clap::builder::PossibleValue;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use lab::{Lab, Router};

use super::table::Table;

const DEFAULT: &str = "lab";

pub fn command() -> Command {
    let name = || {
        Arg::new("name")
            .long("name")
            .short('n')
            .default_value(DEFAULT)
            .help("Name of the lab; several can run at once")
    };
    let hosts = || {
        Arg::new("host")
            .required(true)
            .num_args(1..)
            .help("Hosts, as listed by pontoon lab ls")
    };
    let host = || {
        Arg::new("host")
            .required(true)
            .help("Host, as listed by pontoon lab ls")
    };
    let sub = |cmd: &'static str, about: &'static str| Command::new(cmd).about(about).arg(name());
    Command::new("lab")
        .about("Run daemons on virtual hosts, to try out multi-host networking on one machine")
        .long_about(
            "Run daemons on virtual hosts, to try out multi-host networking on one machine.\n\n\
             Each host is a network namespace with its own daemon, connected to a virtual switch. Hosts on different segments reach \
             each other through a virtual router. The lab does not touch this machine's own network, and nothing leaves the lab.\n\n\
             Example:\n  \
             pontoon lab up\n  \
             pontoon lab exec h1 docker swarm init\n  \
             pontoon lab down",
        )
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            sub("up", "Create the hosts h1, h2 … and start a daemon on each")
                .arg(
                    Arg::new("hosts")
                        .long("hosts")
                        .default_value("2,1")
                        .value_delimiter(',')
                        .value_parser(value_parser!(usize))
                        .help("Number of hosts on each segment: with 2,1, h1 and h2 share one, and h3 is behind the router"),
                )
                .arg(
                    Arg::new("engine")
                        .long("engine")
                        .default_value("pontoon")
                        .value_parser(["pontoon", "docker", "none"])
                        .help("Daemon to run on the hosts"),
                )
                .arg(Arg::new("flags").last(true).num_args(0..).help("Additional flags for the daemons")),
        )
        .subcommand(
            sub("exec", "Run a command on a host; docker there talks to the host's daemon")
                .arg(host())
                .arg(
                    Arg::new("argv")
                        .required(true)
                        .num_args(1..)
                        .trailing_var_arg(true)
                        .allow_hyphen_values(true)
                        .help("Command and its arguments"),
                ),
        )
        .subcommand(
            Command::new("ls").about("List the hosts of all labs").arg(
                Arg::new("format").long("format").default_value("table").value_parser(["table", "json"]).help("Output format"),
            ),
        )
        .subcommand(
            sub("router", "Put hosts on a private network behind a router, which takes the first host's address").arg(hosts()).arg(
                Arg::new("kind")
                    .long("kind")
                    .default_value(Router::PortKeeping.name())
                    .value_parser(Router::ALL.map(|kind| PossibleValue::new(kind.name()).help(kind.description())))
                    .help("Kind of NAT or firewall"),
            ),
        )
        .subcommand(sub("partition", "Cut hosts off from all others").arg(hosts()))
        .subcommand(
            sub("loss", "Drop packets of a host at random").arg(host()).arg(
                Arg::new("percent")
                    .required(true)
                    .value_parser(value_parser!(u8).range(0..=100))
                    .help("Share of packets to drop"),
            ),
        )
        .subcommand(sub("heal", "End all partitions and packet loss"))
        .subcommand(
            sub("kill", "Kill the daemon on hosts with SIGKILL; containers keep running").arg(hosts()).arg(
                Arg::new("power").long("power").action(ArgAction::SetTrue).help("Kill all processes of the hosts, as a power failure would"),
            ),
        )
        .subcommand(sub("start", "Start the daemon on hosts again").arg(hosts()))
        .subcommand(sub("down", "Remove the lab with everything in it"))
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let Some((cmd, m)) = matches.subcommand() else {
        return Ok(());
    };
    if cmd == "ls" {
        return list(m.get_one::<String>("format").is_some_and(|f| f == "json"));
    }
    let name = m.get_one::<String>("name").map_or(DEFAULT, String::as_str);
    let hosts = || {
        m.get_many::<String>("host")
            .into_iter()
            .flatten()
            .map(String::as_str)
    };
    match cmd {
        "up" => up(name, m),
        "exec" => {
            let host = Lab::open(name)?.host(hosts().next().unwrap_or_default())?;
            let argv: Vec<&String> = m.get_many("argv").into_iter().flatten().collect();
            let Some((program, args)) = argv.split_first() else {
                bail!("no command given to run on {}", host.name)
            };
            Err(host.command(program).args(args).exec())
                .with_context(|| format!("cannot run {program}"))
        }
        "router" => {
            let wanted = m.get_one::<String>("kind").map_or("", String::as_str);
            let kind = Router::ALL.into_iter().find(|kind| kind.name() == wanted);
            let kind = kind.context("unknown kind of router")?;
            Lab::open(name)?.put_behind(kind, &hosts().collect::<Vec<_>>())
        }
        "partition" => Lab::open(name)?.partition(&hosts().collect::<Vec<_>>()),
        "loss" => {
            let percent = m.get_one::<u8>("percent").copied().unwrap_or(0);
            Lab::open(name)?.loss(hosts().next().unwrap_or_default(), percent)
        }
        "heal" => Lab::open(name)?.heal(),
        "kill" => hosts().try_for_each(|h| {
            let host = Lab::open(name)?.host(h)?;
            if m.get_flag("power") {
                host.power_off()
            } else {
                host.kill_daemon()
            }
        }),
        "start" => hosts().try_for_each(|h| Lab::open(name)?.host(h)?.restart_daemon()),
        "down" => {
            let remaining = Lab::open(name)?.down();
            if !remaining.is_empty() {
                bail!("failed to remove: {}", remaining.join(", "));
            }
            Ok(())
        }
        other => bail!("unknown command {other}"),
    }
}

fn up(name: &str, m: &ArgMatches) -> Result<()> {
    let segments: Vec<usize> = m.get_many("hosts").into_iter().flatten().copied().collect();
    let engine = m
        .get_one::<String>("engine")
        .map_or("pontoon", String::as_str);
    let flags: Vec<&str> = m
        .get_many::<String>("flags")
        .into_iter()
        .flatten()
        .map(String::as_str)
        .collect();
    let binary: PathBuf = std::env::current_exe()?;
    let lab = Lab::up(name, &segments)?;
    let start = |host: &str| -> Result<()> {
        let host = lab.host(host)?;
        eprintln!("{} ({}): starting {engine}", host.name, host.addr);
        match engine {
            "pontoon" => host.spawn_pontoon(&binary, &flags)?,
            "docker" => host.spawn_dockerd(&flags)?,
            _ => return Ok(()),
        }
        // Labs cannot reach a registry.
        host.import_busybox()
    };
    let names: Vec<String> = lab.hosts().map(str::to_owned).collect();
    if let Err(e) = names.iter().try_for_each(|h| start(h)) {
        lab.down();
        return Err(e);
    }
    let flag = if name == DEFAULT {
        String::new()
    } else {
        format!(" -n {name}")
    };
    eprintln!(
        "lab {name} is running, try: pontoon lab exec{flag} {} docker version",
        names.first().map_or("", String::as_str)
    );
    Ok(())
}

fn list(json: bool) -> Result<()> {
    let mut rows = Vec::new();
    for name in Lab::list() {
        let lab = Lab::open(&name)?;
        for host in lab.hosts() {
            let host = lab.host(host)?;
            let daemon = host
                .daemon_pid()
                .map_or_else(|| "-".to_owned(), |p| p.to_string());
            rows.push([
                name.clone(),
                host.name.clone(),
                host.addr.to_string(),
                daemon,
                host.socket().display().to_string(),
            ]);
        }
    }
    if json {
        for [lab, host, address, daemon, socket] in rows {
            let pid: Option<u32> = daemon.parse().ok();
            println!(
                "{}",
                serde_json::json!({"Lab": lab, "Host": host, "Address": address, "Daemon": pid, "Socket": socket})
            );
        }
        return Ok(());
    }
    let table = Table {
        widths: [10, 8, 15, 8, 0],
        gap: 1,
    };
    print!(
        "{}",
        table.line(["LAB", "HOST", "ADDRESS", "DAEMON", "SOCKET"])
    );
    for row in rows {
        print!("{}", table.line(row));
    }
    Ok(())
}
