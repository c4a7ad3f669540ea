//! How the hosts of a lab share networks: as a swarm, over etcd, or in a mesh.

use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use lab::{Host, StoreServer};

use crate::engine::{Engine, kernel_has};

/// Name of the overlay network.
pub const NETWORK: &str = "att";

/// Period in which nodes report that they live. A node that misses three reports is down.
const HEARTBEAT: &str = "2s";

/// The daemons' flags, and a server that they need.
pub fn prepare(engine: Engine, h1: &Host) -> Result<(Vec<String>, Option<Child>)> {
    Ok(match engine {
        Engine::OverEtcd => {
            let flags = vec![
                format!("--cluster-store=etcd://{}:2379", h1.addr),
                "--cluster-advertise=eth0:2376".to_owned(),
            ];
            (flags, Some(start_etcd(h1)?))
        }
        Engine::OverMesh => {
            std::fs::create_dir_all(h1.dir())?;
            let password = h1.dir().join("mesh-password");
            std::fs::write(&password, "correct horse")?;
            std::fs::set_permissions(&password, std::fs::Permissions::from_mode(0o600))?;
            let flags = vec![
                format!("--mesh={}", h1.addr),
                format!("--mesh-password-file={}", password.display()),
            ];
            (flags, None)
        }
        Engine::WithRunc => (vec!["--default-runtime=runc".into()], None),
        Engine::SlowPath => (vec!["--fast-path=off".into()], None),
        Engine::KernelEsp => (vec!["--esp-format=docker".into()], None),
        _ => (Vec::new(), None),
    })
}

/// Creates the network that all hosts use.
pub fn create_network(engine: Engine, hosts: &[Host]) -> Result<()> {
    let is_swarm = !matches!(engine, Engine::OverEtcd | Engine::OverMesh);
    if is_swarm {
        start_swarm(hosts)?;
    }
    hosts[0].docker_ok(&format!("network create -d overlay --attachable {NETWORK}"))?;
    if !is_swarm {
        let inspect = format!("network inspect {NETWORK}");
        let is_known = || Ok(hosts.iter().all(|host| host.docker_ok(&inspect).is_ok()));
        return wait(20, "all hosts know the network", is_known);
    }
    // Docker's services need it.
    match kernel_has("ip_vs") {
        true => keep_network_up(hosts),
        false => Ok(()),
    }
}

pub fn wait(seconds: u64, what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !condition()? {
        if began.elapsed() > Duration::from_secs(seconds) {
            bail!("not within {seconds} s: {what}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Keeps a task on the network on each node. With a node's first one, Docker creates a load balancer. In an emulated machine
/// (`scripts/vm`) this takes longer than the twenty seconds that a container may need to connect.
fn keep_network_up(hosts: &[Host]) -> Result<()> {
    let h1 = &hosts[0];
    let everywhere = format!("{0}/{0}", hosts.len());
    h1.docker_ok(&format!(
        "service create -d -q --no-resolve-image --name everywhere --mode global --network {NETWORK} busybox sleep 36000"
    ))?;
    let replicas = "service ls --filter name=everywhere --format {{.Replicas}}";
    wait(180, "a task of the overlay runs on each node", || {
        Ok(h1.docker_ok(replicas)? == everywhere)
    })
}

fn start_swarm(hosts: &[Host]) -> Result<()> {
    let h1 = &hosts[0];
    h1.docker_ok(&format!(
        "swarm init --advertise-addr {} --dispatcher-heartbeat {HEARTBEAT}",
        h1.addr
    ))?;
    let token = h1.docker_ok("swarm join-token -q worker")?;
    for host in &hosts[1..] {
        host.docker_ok(&format!("swarm join --token {token} {}:2377", h1.addr))?;
    }
    Ok(())
}

/// It syncs its disk, as in real life.
fn start_etcd(host: &Host) -> Result<Child> {
    let line = StoreServer::Etcd.command(&host.dir().join("etcd"), (host.addr, 2379).into());
    let line = line.replace("--unsafe-no-fsync", "");
    let mut command = host.command("sh");
    command.args(["-c", &format!("exec {line}")]);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.spawn().context("cannot start etcd")
}
