//! `pontoon migrate`: moves a host from Docker to Pontoon, or back.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use migrate::{Dockerd, Plan, Request, Selector, Side, StoreKind};
use subprocess::Call;
use tokio::signal::unix::{SignalKind, signal};

use super::client::{format_arg, wants_json};
use crate::daemon::engine_config;
use crate::identity::KERNEL_MARK;
use crate::instance_lock::find_program;
use crate::settings::dockerd::Given;
use crate::settings::{self, DATA_ROOT, Settings, unit};

pub fn command() -> Command {
    let dir = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("DIR")
            .value_parser(value_parser!(PathBuf))
            .help(help)
    };
    let switch = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    Command::new("migrate")
        .about("Move this host from Docker to Pontoon, or back")
        .long_about(
            "Move this host from Docker to Pontoon, or back.\n\n\
             The images, volumes, networks and containers that Docker shows move, and so does the host's place in a swarm. \
             Volumes stay on their disks. Whatever cannot move blocks the command before it stops anything.\n\n\
             Without --apply or --undo, the command only shows the plan. After an interruption, run it again. --undo takes \
             along what was changed since.\n\n\
             With systemd, and without --from, --data-root and --exec-root, the command stops the containers and their \
             engine, puts the other engine in its place, also for the next boot, and starts the containers there. If the \
             new engine then shows anything other than the old one did, the command goes back and exits with 1. Without \
             systemd, or with those flags, stop the engine first. Drain a swarm's node in either case.",
        )
        .arg(switch("apply", "Move the host to Pontoon (default: only show the plan)").conflicts_with("undo"))
        .arg(switch("undo", "Move the host back to Docker"))
        .arg(switch("dry-run", "Only show the plan, with --undo too").conflicts_with("apply"))
        .arg(
            Arg::new("leave")
                .long("leave")
                .value_name("KIND:NAME")
                .action(ArgAction::Append)
                .value_parser(str::parse::<Selector>)
                .help("Leave a container, image, volume, network, plugin or setting with the old engine; may be repeated"),
        )
        .arg(
            Arg::new("wait")
                .long("wait")
                .value_name("SECONDS")
                .value_parser(value_parser!(u64))
                .default_value("60")
                .help("Time that the containers get to come up under the new engine"),
        )
        .arg(dir("from", "Data root of dockerd (default: ask dockerd)"))
        .arg(
            Arg::new("from-store")
                .long("from-store")
                .value_name("STORE")
                .value_parser(["overlay2", "containerd"])
                .conflicts_with("undo")
                .help("Image store of a stopped dockerd that has data in several"),
        )
        .arg(dir("from-exec-root", "Exec root of dockerd, whose leftover network namespaces are removed (default without --from: /run/docker)"))
        .arg(dir("from-containerd-root", "Root of containerd, if Docker keeps its images there (default without --from: /var/lib/containerd)"))
        .arg(dir("data-root", "Data root of pontoon daemon").default_value(DATA_ROOT))
        .arg(dir("exec-root", "Exec root of pontoon daemon").default_value("/run/pontoon"))
        .arg(format_arg().default_value("text").value_parser(["text", "json"]))
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("cannot read the files of both engines: run this as root");
    }
    // A lost ssh connection must not leave the host without an engine.
    let _hangups = signal(SignalKind::hangup())?;
    let request = request(matches)?;
    let is_json = wants_json(matches);
    let plan = migrate::run(&request, &ThisHost { is_json }).await;
    let mut out = std::io::stdout();
    let printed = if is_json {
        writeln!(out, "{}", serde_json::to_string(&plan)?)
    } else if request.dry_run {
        writeln!(out, "{plan}\nNothing was changed.")
    } else if plan.failure.is_none() {
        write!(out, "{plan}")
    } else {
        Ok(())
    };
    // The exit code says whether the host has moved, also if the terminal is gone.
    if !plan.done {
        printed?;
    }
    if let Some(failure) = plan.failure {
        bail!(failure);
    }
    if !request.dry_run && !plan.done || !plan.refused.is_empty() {
        bail!("the host was not moved");
    }
    Ok(())
}

fn request(matches: &ArgMatches) -> Result<Request> {
    let given = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    let dir = |name| {
        matches
            .get_one::<PathBuf>(name)
            .map(std::path::absolute)
            .transpose()
    };
    let is_undo = matches.get_flag("undo");
    let store = |name: &String| {
        if name == "overlay2" {
            StoreKind::Overlay2
        } else {
            StoreKind::Containerd
        }
    };
    let mut request = Request {
        to: if is_undo { Side::Docker } else { Side::Pontoon },
        dry_run: matches.get_flag("dry-run") || !(is_undo || matches.get_flag("apply")),
        leave: matches
            .get_many("leave")
            .into_iter()
            .flatten()
            .cloned()
            .collect(),
        wait: Duration::from_secs(matches.get_one("wait").copied().unwrap_or_default()),
        dockers_cgroup_parent: None,
        docker_root: dir("from")?,
        docker_exec_root: dir("from-exec-root")?,
        containerd_root: dir("from-containerd-root")?,
        store: matches.get_one("from-store").map(store),
        configured_docker_root: settings::dockers_root(),
        data_root: dir("data-root")?.unwrap_or_default(),
        may_relocate: false,
        exec_root: dir("exec-root")?.unwrap_or_default(),
        manages_units: !["from", "data-root", "exec-root"].into_iter().any(given)
            && migrate::has_units(),
        daemon: None,
        dropped_settings: Default::default(),
        pontoons_keys: Vec::new(),
        is_in_mesh: install::host::beside_docker::is_installed(),
        kernel_mark: KERNEL_MARK,
    };
    if !request.manages_units {
        return Ok(request);
    }
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let settings = Settings::with_flags(unit::flags().iter().map(String::as_str));
    if let Ok(settings) = &settings {
        request.may_relocate = settings.data_root == settings::resolved(&request.data_root)?;
        if !request.may_relocate {
            request.data_root.clone_from(&settings.data_root);
        }
        request.exec_root.clone_from(&settings.exec_root);
    }
    let daemon = settings.map(|settings| engine_config(&settings));
    request.daemon = Some(daemon.map_err(|error| format!("{error:#}")));
    let dockerd = Given::of_dockerd(find_program("dockerd")?.as_deref());
    request.dropped_settings = dockerd.dropped();
    request.pontoons_keys = dockerd.pontoons_keys();
    request.dockers_cgroup_parent = dockerd.cgroup_parent();
    Ok(request)
}

struct ThisHost {
    is_json: bool,
}

impl migrate::Host for ThisHost {
    fn dockerd(&self) -> Option<Dockerd> {
        let settings = Given::of_dockerd(Some(&find_program("dockerd").ok()??));
        Some(Dockerd {
            address: settings.plain_address(),
            exec_root: settings.exec_root(),
        })
    }

    async fn ask(
        &self,
        address: &str,
        method: &str,
        path: &str,
        timeout: Duration,
    ) -> Result<Vec<u8>> {
        api_client::ask(address, method, path, timeout).await
    }

    fn claim(&self, data_root: &Path) -> Result<()> {
        crate::data_root::claim(data_root)
    }

    /// Runs another process, which keeps daemons out of the network namespace only until it ends.
    fn clear_kernel(&self, exec_root: &Path) -> Result<()> {
        let mut command = std::process::Command::new("/proc/self/exe");
        command
            .arg0("pontoon")
            .args(["network", "clear", "--exec-root"])
            .arg(exec_root)
            .process_group(0);
        let output = Call::new(command, Duration::from_secs(600)).blocking_output()?;
        if !output.status.success() {
            bail!(
                "pontoon network clear: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(())
    }

    fn announce(&self, plan: &Plan) {
        // Scripts get one JSON value, at the end.
        if !self.is_json {
            println!("{plan}");
        }
    }
}
