//! The faults, one at a time.

use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use super::losses::now;
use super::site::{Mode, SERVICE, Site, guest_names};
use crate::common::random::Random;
use crate::common::swarm::{change_address, update_state};
use crate::common::{Shell as _, eventually_eq, wait_until};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    DaemonKilled,
    RulesFlushed,
    Cut,
    AddressChanged,
    ContainerAddedOrRemoved,
    StoreRestarted,
    StoreRestored,
    StackDeployedOrRemoved,
    TasksReplaced,
}

pub struct Fault {
    pub kind: Kind,
    /// The host that it happens on, or whose command causes it.
    pub host: usize,
    /// In milliseconds since 1970.
    pub start: u64,
    pub end: u64,
}

impl Fault {
    /// Whether it is on the path between two hosts. The service, `None`, may be on any host.
    pub fn touches(&self, from: usize, to: Option<usize>) -> bool {
        match self.kind {
            Kind::DaemonKilled | Kind::RulesFlushed | Kind::Cut | Kind::AddressChanged => {
                from == self.host || to.is_none_or(|to| to == self.host)
            }
            Kind::TasksReplaced => to.is_none(),
            _ => false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} on h{} for {} ms",
            self.kind,
            self.host + 1,
            self.end - self.start
        )
    }
}

pub fn cause(site: &mut Site, random: &mut Random) -> Fault {
    let mut kinds = vec![
        Kind::DaemonKilled,
        Kind::RulesFlushed,
        Kind::Cut,
        Kind::AddressChanged,
        Kind::ContainerAddedOrRemoved,
    ];
    match site.mode {
        Mode::Swarm => kinds.extend([Kind::StackDeployedOrRemoved, Kind::TasksReplaced]),
        Mode::Store | Mode::Flannel => kinds.extend([Kind::StoreRestarted, Kind::StoreRestored]),
        Mode::Mesh => {}
    }
    let kind = kinds[random.below(kinds.len())];
    let guest = guest_names()
        .nth(random.below(guest_names().count()))
        .unwrap();
    let index = match kind {
        // The others join at the first host's address.
        Kind::AddressChanged => 1 + random.below(2),
        Kind::DaemonKilled | Kind::RulesFlushed | Kind::Cut | Kind::ContainerAddedOrRemoved => {
            guest.0
        }
        _ => 0,
    };
    let (host, start) = (site.hosts[index].clone(), now());
    match kind {
        Kind::DaemonKilled => {
            host.kill_daemon().unwrap();
            host.start_daemon().unwrap();
        }
        Kind::RulesFlushed => drop(host.ok("nft flush ruleset")),
        Kind::Cut => {
            site.lab.network().partition(&[&host.name]).unwrap();
            sleep(Duration::from_secs([1, 3, 15][random.below(3)]));
            site.lab.network().heal().unwrap();
        }
        Kind::AddressChanged => {
            let new = change_address(&host, host.addr.octets()[3] ^ 0x80);
            site.hosts[index].addr = new.parse().unwrap();
        }
        Kind::ContainerAddedOrRemoved if site.guests.remove(&guest) => {
            drop(host.ok(&format!("docker rm -f {}", guest.1)))
        }
        Kind::ContainerAddedOrRemoved => {
            let (name, network) = (&guest.1, site.network());
            let run = format!(
                "docker rm {name}; docker run -d --name {name} --network {network} busybox sleep 100d"
            );
            wait_until(60, "the container starts", || host.sh(&run).status == 0);
            site.guests.insert(guest);
        }
        Kind::StoreRestarted => {
            site.restart_store(["rm -r backup && cp -a data backup", "sleep 3"][random.below(2)])
        }
        Kind::StoreRestored => site.restart_store("rm -r data && cp -a backup data"),
        Kind::StackDeployedOrRemoved => {
            let stack = "{version: \"3.8\", networks: {app: {external: true}}, services: {web: \
                {image: busybox, command: sleep 100d, stop_grace_period: 0s, networks: [app], deploy: {replicas: 3}}}}";
            host.ok(&match host.ok("docker stack ls --format '{{.Name}}'").is_empty() {
                true => format!("echo '{stack}' | docker stack deploy --detach=true --resolve-image never -c - shop"),
                false => "docker stack rm shop".into(),
            });
        }
        Kind::TasksReplaced => {
            host.ok(&format!("docker service update -d --force {SERVICE}"));
            eventually_eq(60, "completed".to_owned(), || update_state(&host, SERVICE));
        }
    }
    Fault {
        kind,
        host: index,
        start,
        end: now(),
    }
}
