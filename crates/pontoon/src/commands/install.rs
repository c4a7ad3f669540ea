//! `pontoon install`: puts this program, its units and its manual on the host.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use install::host::{self, Journal, Step};

use crate::identity::VERSION;
use crate::settings::dockerd::{check_unit_settings, unit_roots, unit_settings};

pub fn command() -> Command {
    let flag = |name| Arg::new(name).long(name).action(ArgAction::SetTrue);
    Command::new("install")
        .about("Install this binary as a systemd service, or upgrade to it")
        .long_about(
            "Install this binary as a systemd service, or upgrade to it.\n\n\
             Puts the binary, its units and its manual into /usr/local, with the runc of its archive. It gets an init program from apt or dnf, and starts \
             the daemon, also on Docker's socket and as docker.service. A host without a docker command gets its distribution's. \
             Under sudo, the user joins the group docker, which gives root's rights. \
             Without that runc, it takes the distribution's, but refuses one with known escapes that no setting names. \
             On a host with Docker, it starts nothing: pontoon migrate does. \
             An upgrade restarts the daemon, and containers keep running. \
             A host in a running cluster upgrades only from the release before. Any other may skip releases, and then needs a reboot.",
        )
        .arg(flag("dry-run").help("Only show what would be done"))
        .arg(flag("undo").help("End all containers and remove Pontoon. Its data, changed settings and runc stay"))
        .arg(
            Arg::new("stage")
                .long("stage")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .exclusive(true)
                .help("Only write the files of a package into this directory"),
        )
        .arg(flag("check").exclusive(true).help("Only check that this binary accepts the service's flags and settings, and works beside the other hosts"))
        .arg(flag("accepts-escapes").exclusive(true).help("Only print whether the service's settings accept a runtime with known escapes"))
        .arg(flag("roots").exclusive(true).help("Only print the data root and the exec root that the service has used"))
}

pub fn run(matches: &ArgMatches, command_line: Command) -> Result<()> {
    if matches.get_flag("check") {
        check_unit_settings()?;
        if let Some(advice) = check_cluster()? {
            say(advice);
        }
        return Ok(());
    }
    if matches.get_flag("accepts-escapes") {
        println!("{}", !unit_settings()?.refuses_escapes);
        return Ok(());
    }
    if matches.get_flag("roots") {
        for root in unit_roots() {
            println!("{}", root.display());
        }
        return Ok(());
    }
    let manual = crate::manual::files(command_line)?;
    if let Some(dir) = matches.get_one::<PathBuf>("stage") {
        return host::stage(&std::path::absolute(dir)?, &manual);
    }
    let is_undo = matches.get_flag("undo");
    let steps = if is_undo {
        host::plan_removal(&manual)?
    } else {
        host::plan(&manual, host::runc::beside_program()?.as_deref())?
    };
    let advice = if is_undo || steps.is_empty() {
        None
    } else {
        check_cluster()?
    };

    if steps.is_empty() {
        println!("Nothing to do");
    } else if matches.get_flag("dry-run") {
        for step in &steps {
            say(format!("Would {step}"));
            for path in step.paths() {
                say(format!("  {}", path.display()));
            }
        }
    } else if is_undo {
        let data_root = unit_roots().into_iter().next().unwrap_or_default();
        Journal::new(say).apply(&steps)?;
        println!(
            "Pontoon is removed. {} stays, with the volumes and the swarm's state",
            data_root.display()
        );
    } else {
        install(&steps)?;
    }
    if let Some(advice) = advice {
        say(advice);
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn check_cluster() -> Result<Option<String>> {
    host::check_cluster().await
}

/// A closed pipe must not end the work halfway.
fn say(line: String) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn install(steps: &[Step]) -> Result<()> {
    let is_first = !host::has_unit();
    let mut journal = Journal::new(say);
    if let Err(error) = journal.apply(steps) {
        if is_first && let Err(second) = journal.undo() {
            bail!("{error:#}\n{second:#}");
        }
        return Err(error);
    }
    if host::is_running() {
        println!("Pontoon {VERSION} runs. To check the host, run: pontoon doctor");
    } else if host::has_docker() {
        println!(
            "This host has Docker, so Pontoon has not started. To see how the host would move, run: pontoon migrate"
        );
    }
    Ok(())
}
