//! A swarm whose manager, h1, serves the endpoint for all nodes.

use std::path::Path;

use anyhow::{Result, ensure};
use lab::{Host, Lab};

use crate::sharing::wait;

pub struct Swarm {
    lab: Lab,
    pub manager: Host,
    pub workers: Vec<Host>,
    /// The manager's host, with clients that talk to the endpoint.
    pub endpoint: Host,
    /// An address on the manager's host at which all nodes accept a registry without TLS.
    pub registry: String,
}

impl Swarm {
    pub fn start(lab: Lab, binary: &Path) -> Result<Self> {
        eprintln!("starting a swarm of {} nodes", lab.hosts().count());
        let manager = lab.host("h1")?;
        let workers = lab.hosts().skip(1).map(|name| lab.host(name));
        let workers: Vec<Host> = workers.collect::<Result<_>>()?;
        let socket = manager.dir().join("swarm.sock");
        let registry = format!("{}:5000", manager.addr);
        let insecure = format!("--insecure-registry={registry}");
        let endpoint = format!("--swarm-endpoint=unix://{}", socket.display());
        manager.spawn_pontoon(binary, &[&insecure, &endpoint])?;
        manager.import_busybox()?;
        manager.docker_ok(&format!("swarm init --advertise-addr {}", manager.addr))?;
        let token = manager.docker_ok("swarm join-token -q worker")?;
        for worker in &workers {
            worker.spawn_pontoon(binary, &[&insecure])?;
            worker.import_busybox()?;
            worker.docker_ok(&format!("swarm join --token {token} {}:2377", manager.addr))?;
        }
        Ok(Self {
            endpoint: manager.with_socket(socket),
            lab,
            manager,
            workers,
            registry,
        })
    }

    /// Counts the running containers that the endpoint lists.
    pub fn containers(&self) -> Result<usize> {
        Ok(self.endpoint.docker_ok("ps")?.lines().skip(1).count())
    }

    pub fn wait_for_containers(&self, count: usize) -> Result<()> {
        let what = format!("the endpoint lists {count} containers");
        wait(120, &what, || Ok(self.containers()? == count))
    }

    pub fn down(self) -> Result<()> {
        let left = self.lab.down();
        ensure!(left.is_empty(), "left behind: {}", left.join(", "));
        Ok(())
    }
}
