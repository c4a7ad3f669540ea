//! `pontoon doctor`: checks the host, and the paths to the other nodes.

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command};
use doctor::{Installation, Report, State};

use super::client::{self, format_arg, local_host_arg, wants_json};
use super::table::Table;
use crate::daemon::docker_info::confinement_warnings;
use crate::data_root;
use crate::identity::KERNEL_MARK;
use crate::instance_lock::{check_dockerd, daemon_flags, is_daemon_running};
use crate::settings::environment_file::{EnvironmentFile, OWN_ENVIRONMENT};
use crate::settings::{DATA_ROOT, Settings, dockers_root, unit};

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
        .arg(local_host_arg())
        .arg(format_arg())
        .arg(Arg::new("flags").last(true).num_args(0..).help("Flags to check instead of those of the running daemon or of /etc/default/pontoon"))
}

/// Returns whether no problem was found.
#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches) -> Result<bool> {
    if !rustix::process::geteuid().is_root() {
        bail!("cannot read the firewall and the engines' files: run this as root");
    }
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let given = matches.get_many::<String>("flags");
    let flags = given.map(|flags| flags.cloned().collect());
    let mut mistakes = Vec::new();
    let mut settings = read_settings(flags, &mut mistakes);
    if let Ok(settings) = &mut settings {
        match settings.check_files() {
            Ok(warnings) => settings.warnings.extend(warnings),
            Err(error) => mistakes.push(format!("{error:#}")),
        }
    }
    let host = client::local_host(matches);
    let report = doctor::check(
        &installation(settings, mistakes),
        &host,
        client::agent(matches),
    )
    .await;
    if wants_json(matches) {
        println!("{}", serde_json::to_string(&report)?);
    } else {
        print(&report);
    }
    Ok(report.is_fine())
}

/// Without `given` flags, it takes those of the running daemon, or else those of its unit. The latter are checked in any case,
/// because the next start uses them.
fn read_settings(given: Option<Vec<String>>, mistakes: &mut Vec<String>) -> Result<Settings> {
    let read = |flags: Vec<String>| Settings::with_flags(flags.iter().map(String::as_str));
    if let Some(flags) = given {
        return read(flags);
    }
    let file = EnvironmentFile::read(OWN_ENVIRONMENT);
    let mut flags = unit::flags();
    // A host without the unit may name its sockets in `daemon.json`.
    flags.retain(|flag| flag != unit::SOCKET_FLAG);
    let next = read(flags);
    let settings = match (daemon_flags(KERNEL_MARK), next) {
        (None, next) => next?,
        (Some(flags), Ok(_)) => read(flags)?,
        (Some(flags), Err(error)) => {
            let mistake = format!(
                "the daemon would not start with the flags in {OWN_ENVIRONMENT} or in its unit: {error:#}"
            );
            mistakes.push(mistake);
            read(flags)?
        }
    };
    mistakes.extend(file.dropped);
    Ok(settings)
}

fn print(report: &Report) {
    let table = Table {
        widths: [9, 8, 0],
        gap: 1,
    };
    for finding in report.findings() {
        let state = match finding.state {
            State::Ok => "ok",
            State::Warning => "warning",
            State::Problem => "problem",
        };
        print!("{}", table.line([finding.check, state, &finding.text]));
        if !finding.advice.is_empty() {
            let advice = format!("what to do: {}", finding.advice);
            print!("{}", table.line(["", "", &advice]));
        }
    }
}

fn installation(settings: Result<Settings>, mistakes: Vec<String>) -> Installation {
    let data_root = match &settings {
        Ok(settings) => settings.data_root.clone(),
        Err(_) => DATA_ROOT.into(),
    };
    let defaults = settings
        .as_ref()
        .map_or_default(|known| known.container_defaults.clone());
    Installation {
        settings: settings.map(|settings| doctor::Settings {
            exec_root: settings.exec_root,
            runtime: settings.runtimes.get(&settings.default_runtime).cloned(),
            containers: settings.container_defaults,
            accepts_forwarding: settings.firewall.ipv4 && settings.firewall_accept,
            obeys_input_rules: settings.firewall.host_policy,
            refuses_escapes: settings.refuses_escapes,
            kept: settings.kept,
            kept_file: crate::settings::kept::path(&settings.data_root),
            mistakes,
            warnings: settings.warnings,
        }),
        has_dockers_files: data_root::is_dockers(&data_root),
        data_root,
        dockers_root: dockers_root(),
        kernel_mark: KERNEL_MARK,
        is_daemon_running: is_daemon_running(KERNEL_MARK),
        is_beside_docker: install::host::beside_docker::is_installed(),
        is_dockerd_running: check_dockerd().is_err(),
        confinement_warnings: confinement_warnings(&defaults).collect(),
    }
}
