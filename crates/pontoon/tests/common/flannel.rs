//! `pontoon subnet` on a host of the lab, with its leases in a real etcd.

use std::collections::BTreeSet;
use std::path::PathBuf;

use lab::Host;
use serde_json::Value;

use crate::common::background::Background;
use crate::common::container::{address, can_ping_with_size, run};
use crate::common::etcd::Etcd;
use crate::common::{Shell as _, binary, start_daemon, wait_until};

pub const PREFIX: &str = "/coreos.com/network";
pub const LEASES: &str = "/coreos.com/network/subnets";

/// `pontoon subnet` on one host.
pub struct Agent {
    pub host: Host,
    pub process: Option<Background>,
    pub program: PathBuf,
    pub flags: String,
}

impl Agent {
    /// Starts the agent and waits until it has a subnet.
    pub fn start(host: &Host, etcd: &Etcd, flags: &str) -> Self {
        Self::start_program(binary(), host, etcd, flags)
    }

    pub fn start_program(program: PathBuf, host: &Host, etcd: &Etcd, flags: &str) -> Self {
        let dir = host.dir().display().to_string();
        let url = etcd.url();
        let flags = format!(
            "--etcd-endpoints={url} --subnet-file={dir}/flannel/subnet.env --docker-opts={dir}/docker_opts.env {flags}"
        );
        let mut agent = Self {
            host: host.clone(),
            process: None,
            program,
            flags,
        };
        agent.start_again();
        agent
    }

    pub fn start_again(&mut self) {
        let file = self.host.dir().join("docker_opts.env");
        let _ = std::fs::remove_file(&file);
        let line = format!("{} subnet {}", self.program.display(), self.flags);
        self.process = Some(Background::start(&self.host, &line));
        wait_until(20, "the agent has a subnet", || {
            let status = self.process.as_mut().unwrap().status();
            assert_eq!(status, None, "{}", self.log());
            file.exists()
        });
    }

    /// Sends SIGTERM and waits.
    pub fn stop(&mut self) {
        let process = self.process.as_mut().unwrap();
        self.host.ok(&format!("pkill -TERM -P {}", process.id()));
        wait_until(5, "the agent stops", || process.status().is_some());
        self.process = None;
    }

    pub fn log(&self) -> String {
        self.process.as_ref().map_or_default(Background::output)
    }

    /// A variable of `subnet.env`.
    pub fn variable(&self, name: &str) -> String {
        let file = self.host.dir().join("flannel/subnet.env");
        self.host
            .ok(&format!(". {} && echo ${name}", file.display()))
    }

    /// Gives the host the first address of its subnet, as if a container had it.
    pub fn take_address(&self) -> String {
        let subnet = self.variable("FLANNEL_SUBNET");
        let (address, _) = subnet.split_once('/').unwrap();
        self.host
            .ok(&format!("ip addr replace {address}/32 dev lo"));
        address.into()
    }

    /// `pontoon drift` or `pontoon doctor`.
    pub fn ask(&self, command: &str) -> lab::Output {
        let socket = self.host.dir().join("flannel/subnet.sock");
        self.host.sh(&format!(
            "{} {command} -H unix://{}",
            binary().display(),
            socket.display()
        ))
    }

    /// The key of the host's lease.
    pub fn key(&self) -> String {
        let subnet: ipnet::Ipv4Net = self.variable("FLANNEL_SUBNET").parse().unwrap();
        format!("{LEASES}/{}-{}", subnet.network(), subnet.prefix_len())
    }

    /// Starts the engine with the options that the agent has written.
    pub fn start_engine(&self, more: &[&str]) {
        let options = std::fs::read_to_string(self.host.dir().join("docker_opts.env")).unwrap();
        let all = options
            .lines()
            .find_map(|line| line.strip_prefix("DOCKER_OPTS="))
            .unwrap();
        let mut flags: Vec<&str> = all.trim_matches('"').split_whitespace().collect();
        flags.extend(more);
        start_daemon(&self.host, &flags);
        self.host.import_busybox().unwrap();
        run(&self.host, &format!("c-{}", self.host.name), "");
    }

    pub fn container(&self) -> String {
        format!("c-{}", self.host.name)
    }

    pub fn container_address(&self) -> String {
        address(&self.host, &self.container(), "bridge")
    }

    pub fn can_reach(&self, other: &Agent, size: u16) -> bool {
        can_ping_with_size(
            &self.host,
            &self.container(),
            &other.container_address(),
            size,
        )
    }
}

pub fn configure(etcd: &Etcd, config: &Value) {
    etcd.ctl(&format!("put {PREFIX}/config '{config}'"));
}

pub fn leases(etcd: &Etcd) -> BTreeSet<String> {
    let keys = etcd.ctl(&format!("get --prefix --keys-only {LEASES}"));
    keys.lines()
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect()
}
