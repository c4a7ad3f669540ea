//! A swarm with one container on each node, all on one overlay network.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use lab::{Host, Lab, Router};
use serde_json::Value;

use crate::process::Running;
use crate::sharing::wait;

pub struct Node {
    pub host: Host,
    /// The container's network namespace and address.
    pub netns: PathBuf,
    pub address: String,
    binary: String,
}

/// Starts a swarm with the switch on. h1 and h2 are public, h3 and h4 are behind port-keeping
/// routers, and h5 is behind a symmetric one.
pub fn anywhere(binary: &Path) -> Result<(Lab, [Node; 5])> {
    let mut lab = Lab::in_memory(&[5])?;
    lab.put_behind(Router::PortKeeping, &["h3"])?;
    lab.put_behind(Router::PortKeeping, &["h4"])?;
    lab.put_behind(Router::Symmetric, &["h5"])?;
    let prepare = "\"$0\" swarm anywhere on && docker network create -d overlay --attachable app";
    let nodes = start(&lab, binary, prepare)?;
    Ok((lab, nodes))
}

/// Starts an ordinary swarm whose network is encrypted.
pub fn encrypted(binary: &Path) -> Result<(Lab, [Node; 2])> {
    let lab = Lab::in_memory(&[2])?;
    let prepare = "docker network create -d overlay --attachable -o encrypted app";
    let nodes = start(&lab, binary, prepare)?;
    Ok((lab, nodes))
}

/// The manager runs the script `prepare` before the workers join.
fn start<const N: usize>(lab: &Lab, binary: &Path, prepare: &str) -> Result<[Node; N]> {
    let manager = lab.host("h1")?;
    let mut nodes = Vec::new();
    for name in lab.hosts() {
        let host = lab.host(name)?;
        host.spawn_pontoon(binary, &["--log-level=warn"])?;
        host.import_busybox()?;
        let binary = binary.display().to_string();
        if name == manager.name {
            host.docker_ok("swarm init")?;
            host.exec(&["sh", "-c", prepare, &binary])?.ok()?;
        } else {
            let token = manager.docker_ok("swarm join-token -q worker")?;
            host.docker_ok(&format!("swarm join --token {token} {}:2377", manager.addr))?;
        }
        host.docker_ok("run -d --name box --network app busybox sleep 36000")?;
        let field =
            |name| host.docker_ok(&format!("inspect -f {{{{.NetworkSettings.{name}}}}} box"));
        nodes.push(Node {
            netns: field("SandboxKey")?.into(),
            address: field("Networks.app.IPAddress")?,
            host,
            binary,
        });
    }
    nodes.try_into().ok().context("wrong number of hosts")
}

impl Node {
    /// Returns a command that runs its arguments in the container's network namespace.
    pub fn inside(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.netns.display()));
        command
    }

    pub fn keep_pinging(&self, to: &Self) -> Result<Running> {
        Running::start(self.inside().args(["ping", "-i0.1", &to.address]))
    }

    pub fn wait_for_answer(&self, to: &Self) -> Result<()> {
        let what = format!("{} reaches {}", self.host.name, to.host.name);
        let ping = ["ping", "-c1", "-i0.02", "-w1", &to.address];
        wait(60, &what, || {
            Ok(self.inside().args(ping).output()?.status.success())
        })
    }

    /// Returns the path as `pontoon node ls` shows it.
    pub fn path(&self, to: &Self) -> Result<Value> {
        let nodes = self
            .host
            .exec(&[&self.binary, "node", "ls", "--format=json"])?;
        let nodes: Value = serde_json::from_str(&nodes.ok()?)?;
        let mut paths = nodes[0]["Paths"].as_array().into_iter().flatten();
        let path = paths.find(|path| path["Name"] == to.host.name);
        Ok(path.cloned().unwrap_or_default())
    }

    pub fn wait_for_path(&self, to: &Self, kind: &str) -> Result<()> {
        let what = format!("the path to {} is {kind}", to.host.name);
        wait(90, &what, || {
            self.wait_for_answer(to)?;
            Ok(self.path(to)?["Kind"] == kind)
        })
    }
}
