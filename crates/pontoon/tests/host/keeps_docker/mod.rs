//! Hosts that keep Docker's daemon, under systemd, and use the networks of a mesh.

mod failures;
mod harm;
mod installation;
mod networks;
mod returning_hosts;
mod soak;
mod upgrade;

use std::path::{Path, PathBuf};

use lab::Host;

use crate::common::background::PingMonitor;
use crate::common::{Shell as _, TestLab, binary, dockerd, skip_on_docker, wait_until};
use crate::machine::Machine;

fn clients() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/clients")
}

/// Returns `None` if the test is skipped.
fn lab(hosts: usize) -> Option<TestLab> {
    if skip_on_docker("the mesh is Pontoon's") {
        return None;
    }
    if !dockerd::folder().join("dockerd").exists() {
        lab::skip("Docker 28 is not installed");
        return None;
    }
    Some(TestLab::without_daemons(&[hosts]))
}

fn on_all<T: Sync, R: Send, const N: usize>(all: [T; N], work: impl Fn(&T) -> R + Sync) -> [R; N] {
    std::thread::scope(|scope| {
        all.each_ref()
            .map(|one| scope.spawn(|| work(one)))
            .map(|thread| thread.join().unwrap())
    })
}

/// Boots servers with a current Docker, which reach each other by ssh. The first one has Pontoon's program in `/usr/sbin`.
pub fn boot<const N: usize>(hosts: [&Host; N]) -> [Machine; N] {
    let keys = hosts[0].dir().join("keys").display().to_string();
    hosts[0].ok(&format!("mkdir {keys} && cd {keys} && ssh-keygen -qN '' -t ed25519 -f id_ed25519 && cp *.pub authorized_keys && echo StrictHostKeyChecking accept-new >config"));
    let machines = on_all(hosts, |host| {
        let machine = Machine::boot(host);
        machine.ok("apt-get update -qq && apt-get install -qqy docker.io && systemctl stop docker.socket docker containerd && mv /usr/sbin/dockerd /old-dockerd");
        host.ok(&format!(
"cd {} && cp -rT {keys} root/.ssh && cp {2}/docker* usr/sbin && cp {2}/containerd* $(which docker) usr/bin &&
             {{ [ ! -e {2}/runc ] || cp {2}/runc usr/sbin; }} &&
             install -Dt usr/libexec/docker/cli-plugins {1}/compose/bin/docker-compose",
machine.root().display(), clients().display(), dockerd::folder().display()));
        if let Some(backend) = dockerd::prepare_firewall_backend(host) {
            // dockerd runs `nft`, which the machine's repository lacks.
            host.ok(&format!(
                "cd {} && nft=$(which nft) && cp $nft usr/sbin && cp $(ldd $nft | grep -o '/lib.*\\.so[.0-9]*' | grep -vE '/(libc|ld-[^/]*)\\.so') usr/lib",
                machine.root().display()
            ));
            // Tests replace `daemon.json`.
            machine.ok(&format!(
                "echo DOCKER_OPTS=--firewall-backend={backend} >>/etc/default/docker"
            ));
        }
        machine.ok("systemctl start docker");
        machine.use_socket("/run/docker.sock");
        host.import_busybox().unwrap();
        machine
    });
    std::fs::copy(binary(), machines[0].root().join("usr/sbin/pontoon")).unwrap();
    machines
}

/// Boots servers that form a mesh, with the network `net`.
fn mesh<const N: usize>(hosts: [&Host; N]) -> [Machine; N] {
    let machines = boot(hosts);
    machines[0].ok(&format!(
        "pontoon mesh add {} && pontoon network create net",
        hosts.map(|host| host.addr.to_string()).join(" ")
    ));
    machines
}

/// Returns the command for a container that tells its name at the ports 80 and 81.
fn server(name: &str, options: &str) -> String {
    format!(
        "docker run -d --stop-signal KILL --name {name} {options} busybox sh -c 'nc -ll -p 81 -e echo {name} & exec nc -ll -p 80 -e echo {name}'"
    )
}

/// Returns what answers a container at `HOST PORT`.
fn answer(host: &Host, client: &str, to: &str) -> String {
    host.sh(&format!("docker exec {client} timeout 4 nc -w2 {to}"))
        .stdout
        .trim()
        .into()
}

fn address(host: &Host, container: &str) -> String {
    host.ok(&format!(
        "docker inspect -f {{{{.NetworkSettings.Networks.net.IPAddress}}}} {container}"
    ))
}

fn netns(machine: &Machine, container: &str) -> String {
    let pid = machine.ok(&format!("docker inspect -f {{{{.State.Pid}}}} {container}"));
    format!("/proc/{}/root/proc/{pid}/ns/net", machine.pid)
}

fn pings(machine: &Machine, client: &str, address: &str) -> PingMonitor {
    let netns = netns(machine, client);
    wait_until(60, "the first ping is answered", || {
        machine
            .host
            .sh(&format!("nsenter --net={netns} ping -c1 -W1 {address}"))
            .status
            == 0
    });
    PingMonitor::in_netns(&machine.host, &netns, address)
}

#[track_caller]
fn assert_refused(machine: &Machine, line: &str, reason: &str) {
    let output = machine.sh(&format!("exec 2>&1; {line}"));
    assert!(
        output.status != 0 && output.stdout.contains(reason),
        "{line}\n{}",
        output.stdout
    );
}

fn assert_clean(lab: TestLab, machines: &[&Machine]) {
    for machine in machines {
        machine.ok("! journalctl -u pontoon-mesh | grep -E ' ERROR |panicked at'");
    }
    lab.assert_clean();
}
