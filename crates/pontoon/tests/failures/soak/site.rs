//! Three hosts that share a network, each with a container that asks the others.

use std::collections::BTreeSet;

use lab::{Host, Router, StoreServer};

use crate::common::anywhere::switch_on;
use crate::common::background::Background;
use crate::common::container::{address, resolve};
use crate::common::mesh::start_mesh;
use crate::common::swarm::{CREATE_SERVICE, swarm_join_by_route, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, start_daemon, swarm_init, wait_until,
};

/// The service that a swarm's containers ask, too.
pub const SERVICE: &str = "echo";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mode {
    Swarm,
    /// A swarm whose workers are behind NATs.
    Anywhere,
    Mesh,
    Store,
    Flannel,
}

impl Mode {
    fn is_swarm(self) -> bool {
        matches!(self, Self::Swarm | Self::Anywhere)
    }
}

pub struct Site {
    pub mode: Mode,
    /// The server, on the host outside. Only used with a store or flannel.
    store: StoreServer,
    server: Option<Background>,
    pub lab: TestLab,
    /// With their present addresses.
    pub hosts: Vec<Host>,
    /// The name of each host's container, or with flannel its address.
    targets: Vec<String>,
    /// Names of the containers that come and go, by host.
    pub guests: BTreeSet<(usize, String)>,
}

/// What the probe on a host has printed about a target.
pub struct Line {
    pub event: String,
    pub protocol: String,
    pub from: usize,
    /// `None` for the service.
    pub to: Option<usize>,
    pub number: u64,
}

impl Site {
    pub fn start(mode: Mode) -> Self {
        let mut lab = TestLab::without_daemons(&[2, 1]);
        if mode == Mode::Anywhere {
            for host in ["h2", "h3"] {
                lab.network()
                    .put_behind(Router::Forgetful, &[host])
                    .unwrap();
            }
        }
        let wanted = std::env::var("STORE").ok().filter(|_| mode == Mode::Store);
        let store = StoreServer::ALL
            .into_iter()
            .find(|s| Some(s.scheme()) == wanted.as_deref());
        let mut site = Self {
            mode,
            store: store.unwrap_or(StoreServer::Etcd),
            server: None,
            hosts: lab.all_hosts(),
            lab,
            targets: Vec::new(),
            guests: BTreeSet::new(),
        };
        site.start_daemons();
        site.start_probes();
        site
    }

    pub fn network(&self) -> &'static str {
        match self.mode {
            Mode::Flannel => "bridge",
            _ => "app",
        }
    }

    /// Kills the store's server, runs a line of shell in the folder above its `data`, and starts it again.
    pub fn restart_store(&mut self, line: &str) {
        let outside = self.lab.outside();
        self.server = None;
        std::fs::create_dir_all(outside.dir()).unwrap();
        outside.ok(&format!("cd {} && {line}", outside.dir().display()));
        let server = self
            .store
            .command(&outside.dir().join("data"), (outside.addr, 2379).into());
        self.server = Some(Background::start_for(86_400, &outside, &server));
        let connect = format!("bash -c 'exec 3<>/dev/tcp/{}/2379'", outside.addr);
        eventually_eq(30, 0, || outside.sh(&connect).status);
    }

    fn start_daemons(&mut self) {
        let outside = self.lab.outside();
        let store = format!("{}://{}:2379", self.store.scheme(), outside.addr);
        let flags = match self.mode {
            Mode::Mesh => return start_mesh(&self.hosts),
            Mode::Swarm | Mode::Anywhere => String::new(),
            Mode::Store => format!("--cluster-store={store}/lab --cluster-advertise=eth0:2376"),
            Mode::Flannel => format!("--subnet-lease={store}/coreos.com/network"),
        };
        if !self.mode.is_swarm() {
            self.restart_store("true");
        }
        if self.mode == Mode::Flannel {
            let config = r#"{"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}"#;
            outside.ok(&format!("ETCDCTL_API=3 etcdctl --endpoints {}:2379 put /coreos.com/network/config '{config}'", outside.addr));
        }
        for host in &self.hosts {
            start_daemon(host, &Vec::from_iter(flags.split_whitespace()));
            host.import_busybox().unwrap();
        }
        match self.mode {
            Mode::Swarm | Mode::Anywhere => {
                swarm_init(&self.hosts[0]);
                if self.mode == Mode::Anywhere {
                    switch_on(&self.hosts[0], "");
                }
                self.hosts[1..]
                    .iter()
                    .for_each(|host| swarm_join_by_route(host, &self.hosts[0]));
            }
            _ => self.restart_store("cp -a data backup"),
        }
    }

    fn start_probes(&mut self) {
        let (first, network) = (&self.hosts[0], self.network());
        let program = binary().with_file_name("examples/probe");
        let mounts = [
            ("/lib", "/lib"),
            ("/lib64", "/lib64"),
            (program.to_str().unwrap(), "/probe"),
        ];
        let mounts = mounts
            .iter()
            .filter(|(from, _)| std::fs::exists(from).unwrap());
        let mounts: String = mounts
            .map(|(from, to)| format!(" --mount type=bind,ro,src={from},dst={to}"))
            .collect();
        if self.mode != Mode::Flannel {
            let create = "docker network create -d overlay --attachable app";
            wait_until(30, "the network is created", || {
                first.sh(create).status == 0
            });
        }
        for (i, host) in self.hosts.iter().enumerate() {
            let run = format!(
                "docker run -d --name p{i} --network {network} {mounts} busybox sleep 100d"
            );
            wait_until(30, "the container starts", || {
                host.sh(&format!("docker rm p{i}; {run}")).status == 0
            });
            self.targets.push(match self.mode {
                Mode::Flannel => address(host, &format!("p{i}"), network),
                _ => format!("p{i}"),
            });
        }
        if self.mode.is_swarm() {
            first.ok(&format!("{CREATE_SERVICE} --name {SERVICE} --network app --replicas 2 {mounts} busybox /probe"));
            wait_for_replicas(30, first, SERVICE, "2/2");
        }
        let protocols = ["tcp", "udp", "name"];
        let protocols = &protocols[..if self.mode == Mode::Flannel { 2 } else { 3 }];
        for (i, host) in self.hosts.iter().enumerate() {
            let others = self
                .targets
                .iter()
                .filter(|target| **target != self.targets[i]);
            let mut asked = Vec::from_iter(
                others.flat_map(|to| protocols.iter().map(move |p| format!("{p}:{to}"))),
            );
            asked.extend(self.mode.is_swarm().then(|| format!("udp:{SERVICE}")));
            host.ok(&format!(
                "docker exec -d p{i} sh -c '/probe {} >/lines'",
                asked.join(" ")
            ));
        }
        let flows = 3 * (2 * protocols.len() + usize::from(self.mode.is_swarm()));
        eventually_eq(60, flows, || {
            self.probes()
                .iter()
                .filter(|line| line.event == "answered" && line.number == 1)
                .count()
        });
    }

    pub fn probes(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        for (from, host) in self.hosts.iter().enumerate() {
            for line in host
                .sh(&format!("docker exec p{from} cat /lines"))
                .stdout
                .lines()
            {
                let [event, protocol, to, number] = Vec::from_iter(line.split([' ', ':']))[..]
                else {
                    panic!("{line}");
                };
                lines.push(Line {
                    event: event.into(),
                    protocol: protocol.into(),
                    from,
                    to: self.targets.iter().position(|target| target == to),
                    number: number.parse().unwrap(),
                });
            }
        }
        lines
    }

    /// No drift, no address twice, and all names right.
    pub fn assert_whole(&self) {
        let network = self.network();
        let mut addresses = Vec::new();
        for host in &self.hosts {
            host.ok(&format!("{} drift", binary().display()));
            let containers = host.ok(&format!(
                "docker ps -f network={network} --format '{{{{.Names}}}}'"
            ));
            addresses.extend(
                containers
                    .lines()
                    .map(|name| (address(host, name, network), name.to_owned())),
            );
        }
        let distinct = BTreeSet::from_iter(addresses.iter().map(|(address, _)| address));
        assert_eq!(distinct.len(), addresses.len(), "{addresses:?}");
        for (i, host) in self
            .hosts
            .iter()
            .enumerate()
            .filter(|_| self.mode != Mode::Flannel)
        {
            let found = |name: &str| resolve(host, &format!("p{i}"), name);
            for (address, name) in &addresses {
                assert_eq!(
                    found(name),
                    [address.clone()].into(),
                    "{name} on {}",
                    host.name
                );
            }
            for gone in guest_names().filter(|guest| !self.guests.contains(guest)) {
                assert_eq!(found(&gone.1), [].into(), "{gone:?} on {}", host.name);
            }
        }
        println!(
            "no drift; {} containers have addresses of their own, and the right names",
            addresses.len()
        );
    }
}

/// All containers that may come and go, with their hosts.
pub fn guest_names() -> impl Iterator<Item = (usize, String)> {
    (0..6).map(|n| (n % 3, format!("guest{n}")))
}
