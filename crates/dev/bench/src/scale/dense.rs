//! One host with many containers on an overlay network, each with a published port.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::{Host, Lab};
use serde_json::json;

use super::host;
use crate::sharing::wait;
use crate::statistics::percentile;
use crate::versions;
use crate::{api, installed};

#[derive(clap::Args)]
pub struct Options {
    /// Pontoon's program
    pontoon: PathBuf,
    /// The figures are taken with a tenth of these, and with all
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(210..=1020))]
    containers: u16,
    /// The OCI runtime
    #[arg(long, default_value = "runc")]
    runtime: String,
    /// Measures only starts, of Pontoon as it is installed under systemd. The runtime is runc or crun
    #[arg(long, conflicts_with = "idle")]
    installed: bool,
    /// Seconds to measure the idle daemon [default: enough for one comparison of all rows with the kernel]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    idle: Option<u64>,
}

pub fn run(options: &Options) -> Result<()> {
    println!("{}", versions::describe(&options.pontoon));
    let lab = Lab::in_memory(&[1])?;
    let host = lab.host("h1")?;
    start_daemon(&host, options)?;
    host.import_busybox()?;
    host.docker_ok(&format!("swarm init --advertise-addr {}", host.addr))?;
    host.docker_ok("network create -d overlay --attachable --subnet 10.100.0.0/16 big")?;
    let mut started = 0;
    for count in [options.containers / 10, options.containers] {
        let took: Vec<Duration> = (started..count)
            .map(|number| start(&host, number))
            .collect::<Result<_>>()?;
        started = count;
        let start = percentile(took[took.len() - 21..].to_vec(), 50);
        if options.installed {
            println!("{count} containers: a start {start:.0} ms");
            continue;
        }
        let pid = host.daemon_pid().context("the daemon has ended")?;
        let seconds = options.idle.unwrap_or(60 + u64::from(count) * 4 / 10);
        let idle = host::idle(&[&host], Duration::from_secs(seconds))?;
        let (memory, descriptors) = (
            host::memory(&host)?,
            std::fs::read_dir(format!("/proc/{pid}/fd"))?.count(),
        );
        println!(
            "{count} containers: a start {start:.0} ms; idle {:.1} ms of CPU time each second; {memory}; {descriptors} descriptors",
            idle[0].cpu
        );
        println!(
            "{count} containers: API and repairs are back {:.1?} after a restart",
            restart(&host)?
        );
    }
    let left = lab.down();
    ensure!(left.is_empty(), "left behind: {}", left.join(", "));
    Ok(())
}

fn start_daemon(host: &Host, options: &Options) -> Result<()> {
    let program = options.pontoon.canonicalize()?;
    let runtime = options.runtime.as_str();
    if options.installed {
        ensure!(
            ["runc", "crun"].contains(&runtime),
            "--installed needs the runtime runc or crun"
        );
        installed::pontoon(host, &program)?;
        if runtime == "crun" {
            installed::add_crun(host)?;
        }
        return Ok(());
    }
    // Under another name, runc would get the whole seccomp profile.
    if runtime == "runc" {
        return host.spawn_pontoon(&program, &["--log-level=warn", "--default-runtime=runc"]);
    }
    let added = format!("--add-runtime=measured={runtime}");
    host.spawn_pontoon(
        &program,
        &["--log-level=warn", &added, "--default-runtime=measured"],
    )
}

/// Creates and starts a container.
fn start(host: &Host, number: u16) -> Result<Duration> {
    eprint!("container {number}\r");
    let ports = json!({"80/tcp": [{"HostPort": (20_000 + number).to_string()}]});
    let spec = json!({
        "Image": "busybox", "Cmd": ["sleep", "36000"], "ExposedPorts": {"80/tcp": {}},
        "HostConfig": {"NetworkMode": "big", "PortBindings": ports},
    });
    let began = Instant::now();
    api::post(
        &host.socket(),
        &format!("/v1.41/containers/create?name=c{number}"),
        &spec,
    )?;
    api::post(
        &host.socket(),
        &format!("/v1.41/containers/c{number}/start"),
        &json!(null),
    )?;
    Ok(began.elapsed())
}

/// The time until a new daemon answers, and has restored a route that a container has lost meanwhile.
fn restart(host: &Host) -> Result<Duration> {
    let netns = format!(
        "--net={}",
        host.docker_ok("inspect -f {{.NetworkSettings.SandboxKey}} c0")?
    );
    let route = |verb| {
        host.exec(&["nsenter", &netns, "ip", "route", verb, "default"])?
            .ok()
    };
    host.stop_daemon()?;
    route("delete")?;
    let began = Instant::now();
    host.start_daemon()?;
    wait(120, "the route is back", || Ok(!route("show")?.is_empty()))?;
    Ok(began.elapsed())
}
