//! Load balancing in sockets: when a socket connects to a service, or sends it a datagram, a BPF program on the containers'
//! cgroup replaces the service's address by that of a backend.
//!
//! ```text
//!   connect(service) ──► program on the cgroup ──► connect(backend)        no work for any packet
//! ```
//! The programs and their maps are in `bpf/balance.bpf.c`. Addresses in maps have sixteen bytes; IPv4 addresses are mapped
//! into IPv6.
//!
//! A connection has no state outside its socket: no address translation, no tracking, no timeout. It survives any change of
//! the backends. UDP would not notice that its backend is gone, so [such sockets are moved](super::connected_udp). Programs and maps stay with the cgroup, where a restarted daemon finds them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use ipnet::IpNet;

use super::connected_udp;
use super::object::{File, Hook, Loaded, Program, Source, attached};
use super::service_maps::{
    FLAGS, LEAST_CONNECTIONS, STICKY, Services, parse_service_key, service_key, sixteen_bytes, word,
};
use super::sys::{self, Map, Target};
use crate::rendezvous::assign_slots;
use crate::row::{BalancePolicy, Ns};

pub(super) static BALANCE: &File = &File(*include_bytes!(concat!(env!("OUT_DIR"), "/balance.o")));

/// The programs on the containers' cgroup, and their maps.
pub struct Balancer {
    cgroup: OwnedFd,
    programs: BTreeMap<String, Program>,
    subnets: Map,
    services: Arc<Services>,
    load: Map,
    members: Map,
    callers: Map,
    full: Map,
    /// The namespaces in `subnets`.
    clients: BTreeMap<(Ns, IpNet), NetnsCookie>,
    /// Wakes the thread that moves connected UDP sockets.
    changed: SyncSender<()>,
}

/// The number of slots of a sticky service. Each network namespace hashes to one of them.
const STICKY_SLOTS: u32 = 64;

/// The number that identifies a network namespace to BPF programs.
pub type NetnsCookie = u64;

impl Balancer {
    /// Attaches the programs to a cgroup of version 2, which is created if necessary. Takes over the maps of a previous run.
    pub fn start(path: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(path)?;
        let cgroup: OwnedFd = std::fs::File::open(path)?.into();
        let source = Source::read(BALANCE)?;
        let attached = attached_programs(&cgroup, source.hooks()?)?;
        let mut found = BTreeMap::new();
        for program in attached.values() {
            found.extend(sys::maps(program)?);
        }
        let Loaded { programs, mut maps } = source.load(found)?;
        let mut map = |name| maps.remove(name).ok_or(io::ErrorKind::NotFound);
        let services = Arc::new(Services {
            counts: map("services")?,
            backends: map("backends")?,
        });
        let balancer = Self {
            cgroup,
            programs,
            subnets: map("subnets")?,
            load: map("load")?,
            members: map("members")?,
            callers: map("callers")?,
            full: map("full")?,
            clients: BTreeMap::new(),
            changed: connected_udp::start(path.into(), map("flows")?, services.clone())?,
            services,
        };
        balancer.attach(&attached)?;
        Ok(balancer)
    }

    /// Attaches a program to every hook. Replaces those that are already attached.
    fn attach(&self, attached: &BTreeMap<Hook, OwnedFd>) -> io::Result<()> {
        let target = Target::Cgroup(&self.cgroup);
        for Program { hook, fd } in self.programs.values() {
            sys::attach(target, fd, *hook, attached.get(hook))?;
        }
        Ok(())
    }

    fn attached(&self) -> io::Result<BTreeMap<Hook, OwnedFd>> {
        attached_programs(&self.cgroup, self.programs.values().map(|p| p.hook))
    }

    /// Whether our programs are still attached to all hooks.
    pub fn is_attached(&self) -> bool {
        (self.attached()).is_ok_and(|found| found.len() == self.programs.len())
    }

    pub fn reattach(&self) -> io::Result<()> {
        self.attach(&self.attached()?)
    }

    pub fn set_subnet(
        &mut self,
        ns: &Ns,
        netns: NetnsCookie,
        subnet: IpNet,
        network: u32,
    ) -> io::Result<()> {
        self.subnets
            .set(&subnet_key(netns, subnet), &network.to_ne_bytes())?;
        self.clients.insert((ns.clone(), subnet), netns);
        Ok(())
    }

    pub fn remove_subnet(&mut self, ns: &Ns, subnet: IpNet) -> io::Result<()> {
        let netns = self.clients.remove(&(ns.clone(), subnet));
        netns.map_or(Ok(()), |netns| {
            self.subnets.remove(&subnet_key(netns, subnet))
        })
    }

    /// Returns the namespaces that have connected to backends which are gone, with these backends.
    /// Forgets them, and the namespaces that are gone themselves. `former_clients` are not balanced any more, but may have older connections.
    pub fn take_callers(
        &self,
        networks: &[u32],
        gone: &BTreeSet<IpAddr>,
        former_clients: BTreeMap<NetnsCookie, &Ns>,
    ) -> io::Result<BTreeMap<Ns, BTreeSet<IpAddr>>> {
        let mut names = former_clients;
        names.extend(self.clients.iter().map(|((ns, _), netns)| (*netns, ns)));
        let mut callers = BTreeMap::<Ns, BTreeSet<IpAddr>>::new();
        let mut stale = Vec::new();
        self.callers.for_each(|key, _| {
            if let Some((netns, network, backend)) = parse_caller(key)
                && let Some(&ns) = names.get(&netns)
            {
                if !networks.contains(&network) || !gone.contains(&backend) {
                    return;
                }
                callers.entry(ns.clone()).or_default().insert(backend);
            }
            stale.push(key.to_vec());
        })?;
        for key in stale {
            self.callers.remove(&key)?;
        }
        Ok(callers)
    }

    /// Returns how often the programs have found a map full.
    pub fn overflows(&self) -> Option<u64> {
        word(&self.full.get(&[0; 4]).ok()??, 0)
    }

    /// Sets the backends of a service; none removes the service. A socket that connects during the update gets an old or a
    /// new backend.
    pub fn set_service(
        &self,
        network: u32,
        address: IpAddr,
        backends: &BTreeSet<IpAddr>,
        policy: BalancePolicy,
    ) -> io::Result<()> {
        let service = service_key(network, address, 0);
        let old_count = self.services.value(network, address)? & !FLAGS;
        let all = || backends.iter().copied().collect();
        let (slots, flag) = match policy {
            BalancePolicy::Random => (all(), 0),
            BalancePolicy::Sticky => (assign_slots(backends, STICKY_SLOTS), STICKY),
            BalancePolicy::LeastConnections => (all(), LEAST_CONNECTIONS),
        };
        let former = self.services.backends(network, address)?;
        let members = BTreeSet::from_iter(slots.iter().copied());
        let own = sixteen_bytes(address);
        for member in &members {
            self.members.set(&backend_key(network, *member), &own)?;
        }
        let maps = &self.services;
        for (i, backend) in (0..).zip(&slots) {
            let key = service_key(network, address, i);
            maps.backends.set(&key, &sixteen_bytes(*backend))?;
        }
        let count = slots.len() as u32;
        match count {
            0 => maps.counts.remove(&service)?,
            _ => maps.counts.set(&service, &(count | flag).to_ne_bytes())?,
        }
        for i in count..old_count {
            maps.backends.remove(&service_key(network, address, i))?;
        }
        // A full channel means that the thread has yet to look.
        let _ = self.changed.try_send(());
        for backend in former.difference(&members) {
            let key = backend_key(network, *backend);
            // A task of another service may have the address already.
            if self.members.get(&key)?.is_none_or(|service| service == own) {
                self.members.remove(&key)?;
                self.load.remove(&key)?;
            }
        }
        Ok(())
    }

    /// Removes all subnets and services except these. Returns how many were removed.
    pub fn retain(
        &self,
        subnets: &BTreeSet<(NetnsCookie, IpNet)>,
        services: &BTreeSet<(u32, IpAddr)>,
    ) -> io::Result<usize> {
        let mut removed = 0;
        let wanted: BTreeSet<_> = subnets.iter().map(|(c, s)| subnet_key(*c, *s)).collect();
        for key in self.subnets.keys()? {
            if !wanted.iter().any(|w| w[..] == key[..]) {
                self.subnets.remove(&key)?;
                removed += 1;
            }
        }
        for key in self.services.counts.keys()? {
            let Some((network, address)) = parse_service_key(&key) else {
                continue;
            };
            if !services.contains(&(network, address)) {
                let policy = BalancePolicy::Random;
                self.set_service(network, address, &BTreeSet::new(), policy)?;
                removed += 1;
            }
        }
        Ok(removed)
    }
}

/// Finds our programs on a cgroup.
fn attached_programs(
    cgroup: &OwnedFd,
    hooks: impl IntoIterator<Item = Hook>,
) -> io::Result<BTreeMap<Hook, OwnedFd>> {
    let mut found = BTreeMap::new();
    for hook in hooks {
        if let Some(program) = attached(Target::Cgroup(cgroup), hook)? {
            found.insert(hook, program);
        }
    }
    Ok(found)
}

/// Prefix length (of namespace and subnet together), namespace, address.
pub(super) fn subnet_key(netns: NetnsCookie, subnet: IpNet) -> [u8; 28] {
    let mapped = 128 - u32::from(subnet.max_prefix_len());
    let mut key = [0; 28];
    key[..4].copy_from_slice(&(64 + mapped + u32::from(subnet.prefix_len())).to_ne_bytes());
    key[4..12].copy_from_slice(&netns.to_ne_bytes());
    key[12..].copy_from_slice(&sixteen_bytes(subnet.network()));
    key
}

pub(super) fn parse_caller(key: &[u8]) -> Option<(NetnsCookie, u32, IpAddr)> {
    let (network, backend) = parse_service_key(key.get(8..)?)?;
    Some((word(key, 0)?, network, backend))
}

pub(super) fn backend_key(network: u32, backend: IpAddr) -> Vec<u8> {
    [&network.to_ne_bytes()[..], &sixteen_bytes(backend)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bpf::object::kernel_name;

    /// A daemon finds the maps of another version by these names, and goes on with their entries if the shape is the same.
    #[test]
    fn maps_are_those_of_earlier_versions() {
        let maps = Source::read(BALANCE).unwrap().maps();
        let shapes = maps.iter().map(|(name, shape)| {
            let (name, kind, flags) = (kernel_name(name), shape.kind, shape.flags);
            format!(
                "{name} {kind} {} {} {} {flags}",
                shape.key, shape.value, shape.entries
            )
        });
        let expected = [
            "pontoon_backend 1 24 16 131072 1",
            "pontoon_callers 1 28 1 262144 1",
            "pontoon_connect 1 8 32 262144 1",
            "pontoon_flows 1 8 44 65536 1",
            "pontoon_full 2 4 8 1 0",
            "pontoon_load 1 20 4 65536 1",
            "pontoon_members 1 20 16 131072 1",
            "pontoon_open 1 8 20 131072 1",
            "pontoon_peers 9 24 16 16384 0",
            "pontoon_service 1 24 4 16384 1",
            "pontoon_session 1 8 160 65536 1",
            "pontoon_subnets 11 28 4 65536 1",
        ];
        assert_eq!(shapes.collect::<Vec<_>>(), expected);
    }
}
