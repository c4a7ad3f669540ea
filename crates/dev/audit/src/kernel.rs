//! Reads facts from `/proc`, the cgroups and `ip`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use lab::Host;
use serde::Deserialize;
use serde::de::DeserializeOwned;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Link {
    pub ifname: String,
    pub ifalias: String,
    pub ifindex: u32,
    /// The index of a veth's peer.
    pub link_index: u32,
    pub flags: Vec<String>,
    pub address: String,
    addr_info: Vec<Address>,
}

#[derive(Deserialize)]
struct Address {
    local: IpAddr,
    scope: String,
}

impl Link {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addr_info
            .iter()
            .filter(|address| address.scope == "global")
            .map(|address| address.local)
    }
}

#[derive(Deserialize)]
struct Route {
    dst: String,
    gateway: Option<IpAddr>,
    table: Option<String>,
}

/// A container's network namespace.
pub struct Namespace {
    pub process: PathBuf,
    pub path: PathBuf,
    pub links: Vec<Link>,
    /// The gateways of the main table's default routes.
    pub gateways: Vec<IpAddr>,
    /// The TCP ports that listen on all addresses, each with whether that includes IPv6.
    pub listeners: BTreeSet<(u16, bool)>,
}

impl Namespace {
    /// `process` is a folder of `/proc`.
    pub fn read(process: PathBuf) -> Result<Self> {
        let path = process.join("ns/net");
        let routes: Vec<Route> = ip(&path, "route show table all")?;
        let defaults = routes
            .iter()
            .filter(|route| route.dst == "default" && route.table.is_none());
        let mut listeners = BTreeSet::new();
        // `/proc/net/tcp` would walk the connections of the whole machine.
        for line in String::from_utf8(run(&path, "ss", "-Hltn")?)?.lines() {
            let local = line.split_whitespace().nth(3).unwrap_or_default();
            if let Some((address @ ("*" | "0.0.0.0"), port)) = local.rsplit_once(':') {
                listeners.insert((port.parse()?, address == "*"));
            }
        }
        Ok(Self {
            process,
            links: links(&path)?,
            gateways: defaults.filter_map(|route| route.gateway).collect(),
            listeners,
            path,
        })
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let links = self.links.iter().filter(|link| link.ifname != "lo");
        links.flat_map(Link::addresses)
    }

    pub fn listens(&self, port: u16, is_ipv6: bool) -> bool {
        self.listeners.contains(&(port, true)) || self.listeners.contains(&(port, is_ipv6))
    }

    /// Counts the TCP connections that have arrived here. So the audit learns who has answered, whatever the server is.
    pub fn accepted(&self) -> Result<u64> {
        let text = std::fs::read_to_string(self.process.join("net/snmp"))?;
        let values = text.lines().rfind(|line| line.starts_with("Tcp:"));
        let passive_opens = values.and_then(|line| line.split(' ').nth(6));
        Ok(passive_opens.context("no TCP counters")?.parse()?)
    }
}

pub fn links(netns: &Path) -> Result<Vec<Link>> {
    ip(netns, "-details address")
}

fn ip<T: DeserializeOwned>(netns: &Path, words: &str) -> Result<T> {
    Ok(serde_json::from_slice(&run(
        netns,
        "ip",
        &format!("-json {words}"),
    )?)?)
}

fn run(netns: &Path, program: &str, words: &str) -> Result<Vec<u8>> {
    let output = lab::in_netns(netns, || {
        Command::new(program).args(words.split(' ')).output()
    });
    let output = output.with_context(|| format!("cannot run {program} in {}", netns.display()))?;
    ensure!(output.status.success(), "{program} {words}: {output:?}");
    Ok(output.stdout)
}

/// Returns the folder of a cgroup in this hierarchy of version 1, or else in that of version 2.
pub fn cgroup_dir(hierarchy: &str, cgroup: &str) -> PathBuf {
    let mut dir = Path::new("/sys/fs/cgroup").join(hierarchy);
    if !dir.exists() {
        dir.pop();
    }
    dir.join(cgroup.trim_start_matches('/'))
}

/// Returns the folder of a process's cgroup, as [`cgroup_dir`] chooses it.
pub fn cgroup_of(process: &Path, hierarchy: &str) -> Option<PathBuf> {
    let text = std::fs::read_to_string(process.join("cgroup")).ok()?;
    let find = |prefix: &str| {
        text.lines()
            .find_map(|line| Some(line.split_once(prefix)?.1))
    };
    Some(cgroup_dir(
        hierarchy,
        find(&format!(":{hierarchy}:")).or(find("0::"))?,
    ))
}

/// Finds the namespaces of a host's running containers without its daemon.
pub fn namespaces_of(host: &Host) -> Result<Vec<Namespace>> {
    let parent = cgroup_dir("pids", &host.cgroup());
    let mut namespaces = Vec::new();
    for id in names_in(&parent).iter().filter(|id| is_id(id, 64)) {
        let pids = std::fs::read_to_string(parent.join(id).join("cgroup.procs"))?;
        if let Some(pid) = pids.lines().next() {
            namespaces.push(Namespace::read(Path::new("/proc").join(pid))?);
        }
    }
    Ok(namespaces)
}

/// Lists a folder, which may be missing.
pub fn names_in(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .flat_map(|entry| entry.file_name().into_string())
        .collect()
}

pub fn is_id(name: &str, length: usize) -> bool {
    name.len() == length && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
