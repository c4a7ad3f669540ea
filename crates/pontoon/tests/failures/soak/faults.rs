//! The faults, one at a time.

use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use lab::{Host, Lab};

use super::losses::now;
use super::site::{Line, Mode, SERVICE, Site, guest_names};
use crate::common::random::Random;
use crate::common::swarm::{change_address, update_state};
use crate::common::{Shell as _, eventually_eq, wait_until};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    DaemonKilled,
    DaemonAway,
    RulesFlushed,
    Cut,
    InterfaceGone,
    SlowLink,
    AddressChanged,
    ContainerAddedOrRemoved,
    StoreRestarted,
    StoreRestored,
    StackDeployedOrRemoved,
    TasksReplaced,
    MappingsForgotten,
    PublicAddressChanged,
    UdpBlocked,
}

pub struct Fault {
    pub kind: Kind,
    /// The host that it happens on, or whose command causes it.
    pub host: usize,
    /// In milliseconds since 1970.
    pub start: u64,
    pub end: u64,
    /// For so many milliseconds after the end, packets may be lost.
    pub recovery: u64,
}

impl Fault {
    /// Whether the fault may cause this loss. The service may be on any host.
    pub fn explains(&self, loss: &Line) -> bool {
        let is_on_path = loss.from == self.host || loss.to.is_none_or(|to| to == self.host);
        match self.kind {
            Kind::DaemonKilled
            | Kind::RulesFlushed
            | Kind::Cut
            | Kind::InterfaceGone
            | Kind::MappingsForgotten
            | Kind::PublicAddressChanged
            | Kind::AddressChanged => is_on_path,
            // TCP must take over long before the block ends.
            Kind::UdpBlocked => is_on_path && loss.number < self.start + 10_000,
            // The link drops packets, but no host may take the far one for dead and drop its names.
            Kind::SlowLink => is_on_path && loss.protocol != "name",
            Kind::TasksReplaced => loss.to.is_none(),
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
        Kind::DaemonAway,
        Kind::RulesFlushed,
        Kind::Cut,
        Kind::InterfaceGone,
        Kind::SlowLink,
        Kind::AddressChanged,
        Kind::ContainerAddedOrRemoved,
    ];
    match site.mode {
        Mode::Swarm => kinds.extend([Kind::StackDeployedOrRemoved, Kind::TasksReplaced]),
        Mode::Store | Mode::Flannel => kinds.extend([Kind::StoreRestarted, Kind::StoreRestored]),
        Mode::Anywhere => kinds.extend([
            Kind::StackDeployedOrRemoved,
            Kind::TasksReplaced,
            Kind::MappingsForgotten,
            Kind::PublicAddressChanged,
            Kind::UdpBlocked,
        ]),
        Mode::Mesh => {}
    }
    if let Ok(wanted) = std::env::var("FAULTS") {
        kinds.retain(|kind| wanted.split(' ').any(|name| name == format!("{kind:?}")));
        assert!(!kinds.is_empty(), "FAULTS names no fault of this mode");
    }
    let kind = kinds[random.below(kinds.len())];
    let guest = guest_names()
        .nth(random.below(guest_names().count()))
        .unwrap();
    let index = match kind {
        // The others join at the first host's address.
        Kind::AddressChanged
        | Kind::MappingsForgotten
        | Kind::PublicAddressChanged
        | Kind::UdpBlocked => 1 + random.below(2),
        Kind::DaemonKilled
        | Kind::RulesFlushed
        | Kind::DaemonAway
        | Kind::Cut
        | Kind::InterfaceGone
        | Kind::SlowLink
        | Kind::ContainerAddedOrRemoved => guest.0,
        _ => 0,
    };
    let (host, start) = (site.hosts[index].clone(), now());
    match kind {
        Kind::DaemonKilled => {
            host.kill_daemon().unwrap();
            host.start_daemon().unwrap();
        }
        Kind::DaemonAway => {
            if random.below(2) == 0 {
                host.stop_daemon().unwrap();
            } else {
                host.kill_daemon().unwrap();
            }
            sleep(Duration::from_secs(60));
            host.start_daemon().unwrap();
        }
        Kind::InterfaceGone => {
            let time = Duration::from_secs([1, 3, 15][random.below(3)]);
            remove_interface_for(time, site.lab.network(), &host);
        }
        Kind::SlowLink => {
            site.lab.network().slow_down(&host.name, 75, 1.0).unwrap();
            sleep(Duration::from_secs(20));
            site.lab.network().speed_up(&host.name).unwrap();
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
        Kind::MappingsForgotten => {
            let router = site.lab.network().router_of(&host.name).unwrap();
            router.ok("conntrack -F");
        }
        Kind::PublicAddressChanged => {
            let lab = site.lab.network();
            lab.change_public_address(&host.name).unwrap();
        }
        Kind::UdpBlocked => {
            let router = site.lab.network().router_of(&host.name).unwrap();
            let chain = "chain c { type filter hook forward priority 0; ip protocol udp drop; }";
            router.ok(&format!("nft 'table ip block {{ {chain}; }}'"));
            sleep(Duration::from_secs(20));
            router.ok("nft delete table ip block");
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
    // A host is not told when its router changes.
    let is_unseen = matches!(kind, Kind::MappingsForgotten | Kind::PublicAddressChanged);
    // The tunnel has to find its paths again.
    let loses_paths =
        site.mode == Mode::Anywhere && matches!(kind, Kind::AddressChanged | Kind::InterfaceGone);
    Fault {
        recovery: if is_unseen || loses_paths { 5000 } else { 1000 },
        kind,
        host: index,
        start,
        end: now(),
    }
}

/// Deletes the host's interface, as a VPN's restart does. The new one differs only in its index.
fn remove_interface_for(time: Duration, lab: &mut Lab, host: &Host) {
    let mac = host.ok("ip -br link show eth0 | awk '{print $3}'");
    let gateway = host.ok("ip -4 route show default | cut -d' ' -f3");
    host.ok("ip link del eth0");
    sleep(time);
    lab.replug(&host.name).unwrap();
    host.ok(&format!(
        "ip link set eth0 address {mac} up && ip addr add {}/24 dev eth0 && \
         ip route add default via {gateway}",
        host.addr
    ));
}
