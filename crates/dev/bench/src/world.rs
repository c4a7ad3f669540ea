//! A lab of two or three hosts on one segment with one engine, an overlay network, and a container on h1 and h2.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::OnceLock;

use anyhow::{Context as _, Result};
use lab::{Host, Lab};
use serde_json::json;

use crate::engine::{Engine, Engines};
use crate::podman::{self, Podman};
use crate::process::Running;
use crate::sharing::NETWORK;
use crate::{api, installed, name_server, sharing};

/// Time and memory for a container with a thousand published ports. Measured once in each lab, because Docker takes minutes.
pub struct PortCosts {
    /// Milliseconds.
    pub start: f64,
    /// MiB that nobody else uses.
    pub memory: f64,
}

/// An engine while its containers grow to two hundred. Measured once for each engine: Docker takes minutes to start them.
pub struct TwoHundred {
    /// Resident MiB of the daemon and its helpers, which grow with each container.
    pub memory_with: [f64; 4],
    /// Milliseconds of `docker ps`.
    pub ps: f64,
    /// Requests per second of one client.
    pub lists: f64,
    pub inspects: f64,
    /// Milliseconds until a daemon that finds two hundred running containers answers.
    pub start: f64,
}

/// Takes one figure.
pub type Take = fn(&World) -> Result<f64>;

pub struct World {
    engines: Vec<Engine>,
    lab: Lab,
    /// A DNS server on the host `outside`, and perhaps a store.
    servers: Vec<Child>,
    podman: Option<Podman>,
    pub web_server: OnceLock<Running>,
    pub port_costs: OnceLock<PortCosts>,
    pub two_hundred: OnceLock<TwoHundred>,
    /// Pontoon's program.
    pub binary: PathBuf,
    pub hosts: Vec<Host>,
    pub h1: Host,
    pub h2: Host,
}

impl World {
    pub fn new(binary: &Path, engines: &Engines) -> Result<Self> {
        let lab = Lab::new(&[engines.len()])?;
        let hosts: Vec<Host> = lab
            .hosts()
            .map(|name| lab.host(name))
            .collect::<Result<_>>()?;
        let (h1, h2) = (lab.host("h1")?, lab.host("h2")?);
        let outside = lab.host("outside")?;
        let mut servers = vec![name_server::start(&outside)?];
        let dns = outside.addr.to_string();
        if engines[0] == Engine::Podman {
            return Ok(Self {
                podman: Some(Podman::start(&h1, &dns)?),
                engines: engines.to_vec(),
                lab,
                servers,
                web_server: OnceLock::new(),
                port_costs: OnceLock::new(),
                two_hundred: OnceLock::new(),
                binary: binary.to_owned(),
                hosts,
                h1,
                h2,
            });
        }
        let (sharing, server) = sharing::prepare(engines[0], &h1)?;
        servers.extend(server);
        let flags = ["--log-level", "warn", "--dns", &dns];
        let flags: Vec<&str> = { flags.into_iter() }
            .chain(sharing.iter().map(String::as_str))
            .collect();
        for (host, engine) in hosts.iter().zip(engines) {
            match engine {
                Engine::Installed | Engine::InstalledWithCrun => installed::pontoon(host, binary)?,
                Engine::InstalledDocker => installed::docker(host)?,
                _ => engine.start(host, binary, &flags)?,
            }
            if *engine == Engine::InstalledWithCrun {
                installed::add_crun(host)?;
            }
            host.import_busybox()?;
        }
        sharing::create_network(engines[0], &hosts)?;
        for (host, name) in [(&h1, "c1"), (&h2, "c2")] {
            let run = format!("run -d --name {name} --network {NETWORK} busybox sleep 36000");
            host.docker_ok(&run)?;
        }
        let world = Self {
            engines: engines.to_vec(),
            lab,
            servers,
            podman: None,
            web_server: OnceLock::new(),
            port_costs: OnceLock::new(),
            two_hundred: OnceLock::new(),
            binary: binary.to_owned(),
            hosts,
            h1,
            h2,
        };
        // The kernel repeats an unanswered neighbour request after a second. That delay is not what is
        // measured.
        let soon = "cd /proc/sys/net/ipv4/neigh; for f in */retrans_time_ms; do echo 5 >$f; done; \
                    for f in */mcast_solicit; do echo 10000 >$f; done";
        for (host, container) in [(&world.h1, "c1"), (&world.h2, "c2")] {
            world
                .inside(host, container)?
                .args(["sh", "-c", soon])
                .status()?;
        }
        let address = world.address(&world.h2, "c2")?;
        let ping = ["ping", "-c1", "-W1", "-q", &address];
        sharing::wait(20, &format!("{world}: c1 reaches c2"), || {
            let answer = world.inside(&world.h1, "c1")?.args(ping).output()?;
            Ok(answer.status.success())
        })?;
        Ok(world)
    }

    /// Returns the host that has no engine.
    pub fn outside(&self) -> Result<Host> {
        self.lab.host("outside")
    }

    pub fn runtime(&self) -> Option<String> {
        let name = self.h1.docker_ok("info -f {{.DefaultRuntime}}").ok()?;
        let is_debians = name == "runc" && self.h1.system_pid().is_some();
        Some(format!(
            "{self} uses {}{name}",
            if is_debians { "Debian 12's " } else { "" }
        ))
    }

    pub fn engine_of_h1(&self) -> Engine {
        self.engines[0]
    }

    pub fn network_id(&self) -> Result<String> {
        let inspect = format!("network inspect -f {{{{.Id}}}} {NETWORK}");
        self.engine(&self.h1, &inspect)
    }

    pub fn address(&self, host: &Host, container: &str) -> Result<String> {
        self.address_on(host, container, NETWORK)
    }

    pub fn address_on(&self, host: &Host, container: &str, network: &str) -> Result<String> {
        let format = format!("{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}");
        self.engine(host, &format!("inspect -f {format} {container}"))
    }

    /// Runs the engine's CLI on a host with arguments that are separated by spaces, and returns its output.
    pub fn engine(&self, host: &Host, args: &str) -> Result<String> {
        match &self.podman {
            Some(podman) => podman.ok(args),
            None => host.docker_ok(args),
        }
    }

    /// Starts an idle container on h1.
    pub fn run(&self, name: &str, options: &str) -> Result<()> {
        let more = match self.podman {
            Some(_) => podman::options(&self.h1),
            None => String::new(),
        };
        let run = format!("run -d --name {name} {more} {options} busybox sleep 36000");
        self.engine(&self.h1, &run).map(drop)
    }

    /// Connects a container of h1 to a network, by the API if the engine has a daemon.
    pub fn connect(&self, container: &str, network: &str) -> Result<()> {
        if let Some(podman) = &self.podman {
            return podman
                .ok(&format!("network connect {network} {container}"))
                .map(drop);
        }
        let path = format!("/v1.41/networks/{network}/connect");
        api::post(&self.h1.socket(), &path, &json!({"Container": container})).map(drop)
    }

    pub fn disconnect(&self, container: &str, network: &str) -> Result<()> {
        if let Some(podman) = &self.podman {
            return podman
                .ok(&format!("network disconnect {network} {container}"))
                .map(drop);
        }
        let path = format!("/v1.41/networks/{network}/disconnect");
        api::post(&self.h1.socket(), &path, &json!({"Container": container})).map(drop)
    }

    /// Returns the file of a container's network namespace.
    pub fn netns(&self, host: &Host, container: &str) -> Result<String> {
        let pid = self.engine(host, &format!("inspect -f {{{{.State.Pid}}}} {container}"))?;
        let pid: u32 = pid.parse().context("no pid of the container")?;
        Ok(format!("{}/proc/{pid}/ns/net", installed::root(host)))
    }

    /// A command that runs this machine's programs in the container's network namespace.
    pub fn inside(&self, host: &Host, container: &str) -> Result<std::process::Command> {
        let mut command = std::process::Command::new("nsenter");
        command.arg(format!("--net={}", self.netns(host, container)?));
        Ok(command)
    }

    /// Removes what the rounds of one figure have shared.
    pub fn tidy(&mut self) -> Result<()> {
        if self.web_server.take().is_some() {
            self.engine(&self.h1, "rm -f web")?;
        }
        Ok(())
    }

    /// The same, but also in the container's cgroup, where load balancing applies.
    pub fn among(&self, host: &Host, container: &str) -> Result<std::process::Command> {
        let pid = self.engine(host, &format!("inspect -f {{{{.State.Pid}}}} {container}"))?;
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let group = groups.lines().find_map(|line| line.strip_prefix("0::"));
        let group = group.context("no cgroup v2 of the container")?;
        let roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"];
        let mut all = roots
            .iter()
            .map(|root| format!("{root}{group}/cgroup.procs"));
        let group = all.find(|group| Path::new(group).exists());
        let group = group.context("no cgroup v2 is mounted")?;
        let mut command = std::process::Command::new("sh");
        command
            .args(["-c", "echo $$ >$1; shift; exec \"$@\"", "sh", &group])
            .args(["nsenter", &format!("--net=/proc/{pid}/ns/net")]);
        Ok(command)
    }

    /// Address of the containers' resolver.
    pub fn resolver(&self) -> &str {
        match &self.podman {
            Some(podman) => &podman.resolver,
            None => "127.0.0.11:53",
        }
    }

    pub fn down(self) -> Vec<String> {
        let left = self.lab.down();
        // They have ended with the lab.
        for mut child in self
            .podman
            .map(|p| p.process)
            .into_iter()
            .chain(self.servers)
        {
            let _ = child.wait();
        }
        left
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.engines[..] {
            [h1, h2] if h1 != h2 => write!(f, "{h1:?} with {h2:?}"),
            _ => write!(f, "{:?}", self.engines[0]),
        }
    }
}
