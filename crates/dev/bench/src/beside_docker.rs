//! A mesh of hosts that keep Docker, compared with one of Pontoon's engines, and with Docker's bridges over wireguard-go.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use clap::{Parser, value_parser};
use lab::{Host, Lab};

use crate::measures::Aim;
use crate::process::{Running, shell};
use crate::report::{Report, Row};
use crate::vpn::{device, with_wireguard_go};
use crate::{commands, memory, sharing, traffic, versions};

/// Runs the service `$0` and dockerd in the folder `$1`. Each host needs its own `/run/docker`, where dockerd looks for plugins.
/// It also gets its own copy of the program, so that it shares no pages with the other hosts.
const HOST: &str = r#"
mkdir -p /run/docker && mount -t tmpfs tmpfs /run/docker && mkdir /run/docker/plugins
cp $0 $1/pontoon
$1/pontoon mesh serve $3 $4 --data-root $1/mesh --exec-root $1/mesh-run --socket $1/pontoon.sock --docker-socket $1/docker.sock 2>$1/mesh.log &
exec dockerd --data-root $1/data --exec-root $1/exec --pidfile $1/daemon.pid -H unix://$1/docker.sock \
  --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent $2 2>$1/dockerd.log
"#;

#[derive(Parser)]
#[command(
    name = "bench beside-docker",
    about = "Measures a mesh of hosts that keep Docker"
)]
struct Options {
    /// Pontoon's program
    pontoon: PathBuf,
    /// How often each figure is taken
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u8).range(1..))]
    rounds: u8,
}

/// `args` begin with the word `beside-docker`.
pub fn run(args: &[String]) -> Result<()> {
    let options = Options::parse_from(args);
    let binary = options.pontoon.canonicalize()?;
    let mut report = Report::default();
    report.add(measure(&binary, options.rounds));
    report.print_table(&versions::describe(&binary));
    report.ensure_complete()
}

fn measure(binary: &Path, rounds: u8) -> Result<Vec<Row>> {
    let lab = Lab::new(&[4])?;
    let engines = [&lab.host("h1")?, &lab.host("h2")?];
    let dockers = [&lab.host("h3")?, &lab.host("h4")?];
    let _running = start(binary, engines, dockers)?;
    let mut figures = [const { Vec::new() }; 6];
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        let taken = [
            rate(dockers, "net")?,
            rate(engines, "net")?,
            with_wireguard_go(dockers, || {
                for (host, other) in dockers.iter().zip([1, 0]) {
                    shell(
                        host,
                        &format!("ip route add 10.212.{other}.0/24 dev {}", device(host)),
                    )?;
                }
                rate(dockers, "routed")
            })?,
            run_time(dockers[0], "net")?,
            run_time(dockers[0], "plain")?,
            memory::sum(
                dockers[0],
                Some(&dockers[0].dir().join("pontoon")),
                "smaps_rollup",
                &["Pss:"],
            )?,
        ];
        for (all, figure) in figures.iter_mut().zip(taken) {
            all.push(figure);
        }
    }
    let [beside, own, wireguard, on_mesh, on_bridge, resident] = figures;
    Ok(vec![
        Row::new(
            "TCP",
            "Gbit/s",
            Aim::AtLeast(0.95),
            "own mesh",
            &beside,
            &own,
        ),
        Row::new(
            "TCP",
            "Gbit/s",
            Aim::AtLeast(2.0),
            "wireguard-go",
            &beside,
            &wireguard,
        ),
        Row::new(
            "docker run --rm",
            "ms",
            Aim::AtMost(1.15),
            "bridge",
            &on_mesh,
            &on_bridge,
        ),
        Row::limited("memory of our processes (PSS)", "MiB", &resident, 60.0),
    ])
}

/// Each host gets a container on each of its networks, which has the network's name.
fn start(binary: &Path, engines: [&Host; 2], dockers: [&Host; 2]) -> Result<Vec<Running>> {
    let dir = engines[0].dir().display().to_string();
    shell(
        engines[0],
        &format!("mkdir -p {dir} && umask 077 && echo correct horse >{dir}/password"),
    )?;
    let flags = [
        &*format!("--mesh={}", engines[0].addr),
        &*format!("--mesh-password-file={dir}/password"),
    ];
    for host in engines {
        host.spawn_pontoon(binary, &flags)?;
    }
    let mut running = Vec::new();
    for host in dockers {
        std::fs::create_dir_all(host.dir())?;
        running.push(Running::start(
            host.command("unshare")
                .args(["--mount", "sh", "-ec", HOST])
                .args([binary, &host.dir()])
                .arg(host.cgroup())
                .args(flags),
        )?);
    }
    engines[0].docker_ok("network create -d overlay net")?;
    for host in engines.iter().chain(&dockers) {
        sharing::wait(60, "the host has the network", || {
            Ok(host.docker_ok("network inspect net").is_ok())
        })?;
        host.import_busybox()?;
        host.docker_ok("run -d --name net --network net busybox sleep 1d")?;
    }
    for (number, host) in dockers.iter().enumerate() {
        host.docker_ok("network create plain")?;
        host.docker_ok(&format!("network create --subnet 10.212.{number}.0/24 -o com.docker.network.driver.mtu=1420 -o com.docker.network.bridge.gateway_mode_ipv4=nat-unprotected -o com.docker.network.bridge.enable_ip_masquerade=false routed"))?;
        for network in ["plain", "routed"] {
            host.docker_ok(&format!(
                "run -d --name {network} --network {network} busybox sleep 1d"
            ))?;
        }
    }
    Ok(running)
}

fn rate([client, server]: [&Host; 2], network: &str) -> Result<f64> {
    let inspect = |host: &Host, field: &str| {
        host.docker_ok(&format!("container inspect -f {{{{{field}}}}} {network}"))
    };
    let inside = |host: &Host| {
        let mut command = Command::new("nsenter");
        command.args(["-n", "-t", &inspect(host, ".State.Pid")?]);
        Ok(command)
    };
    let address = inspect(
        server,
        &format!(".NetworkSettings.Networks.{network}.IPAddress"),
    )?;
    traffic::iperf(inside(server)?, &|| inside(client), &["-c", &address])
}

fn run_time(host: &Host, network: &str) -> Result<f64> {
    let times = [(); 5]
        .map(|()| commands::time(host, &format!("run --rm --network {network} busybox true")));
    Ok(times.into_iter().sum::<Result<f64>>()? / 5.0)
}
