//! Finds the other hosts of a flannel network without its store, for a container engine that was
//! only told its subnet.
//!
//! A host belongs to the network if flannel has added a route to it:
//!
//! ```text
//!   10.5.2.0/24 dev flannel.1           a tunnel; the device has the address of this host's subnet
//!   10.5.2.0/24 via 192.0.2.2 dev eth0  host-gw or DirectRouting; subnet.env names the network
//! ```
//! In the second case the gateway counts too: engines masquerade their containers behind it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use netstate::Route;

use crate::env::{DEFAULT_FILE, variable};

const MAX_FILE_SIZE: u64 = 4096;
const CAP_NET_ADMIN: u64 = 1 << 12;

/// Addresses whose packets may reach this host's subnet `own`, if they arrive on `link`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Senders {
    pub link: String,
    pub from: IpNet,
    pub own: IpNet,
}

#[derive(Clone, Debug)]
pub struct Discovery {
    copy: PathBuf,
}

impl Discovery {
    /// `copy` is where to keep the agent's `subnet.env`: its routes stay while it is stopped.
    pub fn new(copy: PathBuf) -> Self {
        Self { copy }
    }

    /// `routes` are those of the host. The results for one link do not overlap.
    pub fn senders(&self, routes: &BTreeSet<Route>) -> io::Result<Vec<Senders>> {
        let mut devices = Vec::new();
        if routes.iter().any(|route| is_tunnel(&route.link)) {
            let all = if_addrs::get_if_addrs()?.into_iter();
            devices.extend(all.map(|device| (device.ip(), device.name)));
        }
        let mut subnet_env = String::new();
        if routes.iter().any(|route| gateway(route).is_some()) {
            subnet_env = self.subnet_env()?;
        }
        Ok(senders(routes, &devices, &subnet_env))
    }

    fn subnet_env(&self) -> io::Result<String> {
        let copy = read(&self.copy);
        let Some(text) = file_of_running_agent().and_then(|path| read(&path)) else {
            return Ok(copy.or(read(Path::new(DEFAULT_FILE))).unwrap_or_default());
        };
        if copy.as_ref() != Some(&text) {
            disk::replace_file(&self.copy, text.as_bytes(), 0o600, disk::Survives::Crash)?;
        }
        Ok(text)
    }
}

/// `flannel0`, `flannel.1`, `flannel-v6.1`, `flannel.ipip`, `flannel-wg` and so on.
fn is_tunnel(link: &str) -> bool {
    link.starts_with("flannel")
}

/// Returns the gateway of a route that may lead straight to another host's subnet.
fn gateway(route: &Route) -> Option<IpAddr> {
    let is_direct = route.dst.prefix_len() > 0 && !is_tunnel(&route.link);
    route.via.filter(|_| is_direct)
}

fn senders(routes: &BTreeSet<Route>, devices: &[(IpAddr, String)], env: &str) -> Vec<Senders> {
    let mut found: BTreeMap<(&str, IpNet), Vec<IpNet>> = BTreeMap::new();
    for (address, device) in devices.iter().filter(|(_, name)| is_tunnel(name)) {
        let local = routes.iter().filter(|route| {
            route.via.is_none() && !is_tunnel(&route.link) && route.dst.addr() == *address
        });
        let Some(own) = local.map(|route| route.dst).max_by_key(IpNet::prefix_len) else {
            continue;
        };
        let remote = routes.iter().filter(|route| {
            route.link == *device && route.dst.addr().is_ipv6() == address.is_ipv6()
        });
        let from = found.entry((device, own)).or_default();
        from.extend(remote.map(|route| route.dst));
    }
    for family in ["FLANNEL", "FLANNEL_IPV6"] {
        let subnet = |name| variable(env, &format!("{family}_{name}"))?.parse().ok();
        let (Some::<IpNet>(network), Some(own)) = (subnet("NETWORK"), subnet("SUBNET")) else {
            continue;
        };
        let is_lease = |dst: &IpNet| network.contains(dst) && dst.prefix_len() == own.prefix_len();
        for route in routes.iter().filter(|route| is_lease(&route.dst)) {
            if let Some(host) = gateway(route) {
                let from = found.entry((&route.link, own.trunc())).or_default();
                from.extend([route.dst, host.into()]);
            }
        }
    }
    let merged = found.into_iter().flat_map(|((link, own), from)| {
        IpNet::aggregate(&from).into_iter().map(move |from| {
            let link = link.to_owned();
            Senders { link, from, own }
        })
    });
    merged.collect()
}

/// Reads a small regular file that belongs to root.
fn read(path: &Path) -> Option<String> {
    let file = fs::symlink_metadata(path).ok()?;
    let is_trusted = file.is_file() && file.uid() == 0 && file.len() <= MAX_FILE_SIZE;
    is_trusted.then(|| fs::read_to_string(path).ok())?
}

/// Finds `flanneld` or `pontoon subnet` in this network namespace. Only a process that could change
/// the firewall itself counts.
fn file_of_running_agent() -> Option<PathBuf> {
    let namespaces =
        |process: &Path| ["ns/net", "ns/user"].map(|name| fs::read_link(process.join(name)).ok());
    let here = namespaces(Path::new("/proc/self"));
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let process = process.path();
        let text = |name| fs::read_to_string(process.join(name)).ok();
        if namespaces(&process) != here {
            return None;
        }
        let status = text("status")?;
        let capabilities = status.lines().find_map(|l| l.strip_prefix("CapEff:"))?;
        if u64::from_str_radix(capabilities.trim(), 16).ok()? & CAP_NET_ADMIN == 0 {
            return None;
        }
        let file = subnet_file(&text("cmdline")?, || text("environ"))?;
        Some(process.join("cwd").join(file))
    })
}

/// Returns the file that a process writes, if it is an agent. Both texts are separated by NUL.
fn subnet_file(cmdline: &str, environ: impl FnOnce() -> Option<String>) -> Option<String> {
    let arguments: Vec<&str> = cmdline.split('\0').collect();
    let program = arguments.first()?.rsplit('/').next()?;
    let is_ours = program.starts_with("pontoon") && arguments.get(1) == Some(&"subnet");
    if !program.starts_with("flanneld") && !is_ours {
        return None;
    }
    let from_flag = arguments.iter().enumerate().rev().find_map(|(i, flag)| {
        let flag = flag.strip_prefix('-')?.trim_start_matches('-');
        match flag.strip_prefix("subnet-file")? {
            "" => arguments.get(i + 1).copied(),
            rest => rest.strip_prefix('='),
        }
    });
    let environ = environ().unwrap_or_default();
    let mut variables = environ.split('\0');
    let from_variable = variables.find_map(|v| v.strip_prefix("FLANNELD_SUBNET_FILE="));
    Some(from_flag.or(from_variable).unwrap_or(DEFAULT_FILE).into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    const ENV: &str = "FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_SUBNET=10.5.1.1/24\n\
                       FLANNEL_IPV6_NETWORK=fc00::/48\nFLANNEL_IPV6_SUBNET=fc00:0:0:1::1/64\n";

    /// Routes are written as `destination link [gateway]`.
    fn found(routes: &[&str], device: (&str, &str), env: &str) -> Vec<String> {
        let usual = [
            "0.0.0.0/0 eth0 192.0.2.254",
            "192.0.2.0/24 eth0",
            "10.5.1.0/24 docker0",
            "10.9.0.0/24 eth0 192.0.2.9",
        ];
        let routes = usual.iter().chain(routes).map(|text| {
            let mut words = text.split(' ');
            Route {
                ns: netstate::Ns::Host,
                dst: words.next().unwrap().parse().unwrap(),
                link: words.next().unwrap().into(),
                via: words.next().map(|via| via.parse().unwrap()),
                table: None,
                onlink: false,
            }
        });
        let devices = [(device.1.parse().unwrap(), device.0.into())];
        let all = senders(&routes.collect(), &devices, env).into_iter();
        all.map(|s| format!("{} {} {}", s.link, s.from, s.own))
            .collect()
    }

    #[test]
    fn a_tunnel_admits_the_subnets_that_are_routed_through_it() {
        let vxlan = ["10.5.2.0/24 flannel.1 10.5.2.0"];
        assert_eq!(
            found(&vxlan, ("flannel.1", "10.5.1.0"), ""),
            ["flannel.1 10.5.2.0/24 10.5.1.0/24"]
        );
        let udp = ["10.5.0.0/16 flannel0", "10.5.2.0/24 flannel0"];
        assert_eq!(
            found(&udp, ("flannel0", "10.5.1.0"), ENV),
            ["flannel0 10.5.0.0/16 10.5.1.0/24"]
        );
        // The engine's bridge has another subnet than the lease.
        assert_eq!(found(&vxlan, ("flannel.1", "10.5.7.0"), ""), [""; 0]);
    }

    #[test]
    fn plain_routes_count_only_within_the_network() {
        let routes = [
            "10.5.2.0/24 eth0 192.0.2.2",
            "10.5.0.0/16 eth0 192.0.2.254",
            "fc00:0:0:2::/64 eth0 fd99::2",
        ];
        assert_eq!(
            found(&routes, ("eth0", "192.0.2.1"), ENV),
            [
                "eth0 10.5.2.0/24 10.5.1.0/24",
                "eth0 192.0.2.2/32 10.5.1.0/24",
                "eth0 fc00:0:0:2::/64 fc00:0:0:1::/64",
                "eth0 fd99::2/128 fc00:0:0:1::/64"
            ]
        );
        assert_eq!(found(&routes, ("eth0", "192.0.2.1"), ""), [""; 0]);
    }

    #[test]
    fn the_file_is_found_as_the_agent_finds_it() {
        for (cmdline, environ, expected) in [
            ("/usr/bin/flanneld -ip-masq", "A=b", Some(DEFAULT_FILE)),
            ("flanneld-amd64 -subnet-file=/a", "", Some("/a")),
            ("flanneld", "A=b FLANNELD_SUBNET_FILE=/b", Some("/b")),
            (
                "pontoon subnet --subnet-file a",
                "FLANNELD_SUBNET_FILE=/b",
                Some("a"),
            ),
            ("pontoon daemon", "", None),
            ("less flanneld --subnet-file=/a", "", None),
        ] {
            let environ = || Some(environ.replace(' ', "\0"));
            let file = subnet_file(&cmdline.replace(' ', "\0"), environ);
            assert_eq!(file.as_deref(), expected, "{cmdline}");
        }
    }
}
