//! Services on this host's networks: the tasks behind their addresses and published ports.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use netstate::BalancePolicy;
use peers::{Balance, NameRecord, Prefer};

use super::State;
use super::service_tracker::ServiceKey;
use crate::model::{Endpoint, IngressPort, Sandbox, Service};

/// This host's endpoints on a network, and those of services by key.
pub(crate) struct LocalTasks<'a> {
    pub endpoints: Vec<(&'a Sandbox, &'a Endpoint)>,
    /// Only services with tasks on other hosts need these.
    ids: OnceCell<HashSet<&'a str>>,
    tasks: BTreeMap<ServiceKey, Vec<(&'a Sandbox, &'a Endpoint)>>,
}

impl LocalTasks<'_> {
    /// Whether the endpoint is on this host. What other hosts say about it is ignored.
    pub fn has(&self, endpoint: &str) -> bool {
        let ids = || self.endpoints.iter().map(|(_, own)| &*own.id).collect();
        self.ids.get_or_init(ids).contains(endpoint)
    }

    pub fn of(&self, key: &ServiceKey) -> &[(&Sandbox, &Endpoint)] {
        self.tasks.get(key).map_or(&[], |tasks| tasks)
    }
}

impl State {
    pub fn local_tasks(&self, network: &str) -> LocalTasks<'_> {
        let endpoints = Vec::from_iter(self.endpoints_on(network));
        let mut tasks = BTreeMap::<ServiceKey, Vec<_>>::new();
        for &(sandbox, endpoint) in &endpoints {
            for key in endpoint.service.iter().flat_map(ServiceKey::all) {
                tasks.entry(key).or_default().push((sandbox, endpoint));
            }
        }
        LocalTasks {
            endpoints,
            ids: OnceCell::new(),
            tasks,
        }
    }

    /// Keys of all services that have a task on the network.
    pub fn service_keys(&self, network: &str, local: &LocalTasks) -> BTreeSet<ServiceKey> {
        let remote = self.remote.get(network).into_iter();
        let remote = remote.flat_map(|remote| remote.service_keys());
        local.tasks.keys().chain(remote).cloned().collect()
    }

    /// Calls `each` for every task behind a key, with the narrowest preference that the task satisfies.
    fn each_task(
        &self,
        network: &str,
        local: &LocalTasks,
        key: &ServiceKey,
        mut each: impl FnMut(&NameRecord, Prefer),
    ) {
        for (sandbox, endpoint) in local.of(key) {
            if let Some(record) = self.name_record(sandbox, endpoint) {
                each(&record, Prefer::Node);
            }
        }
        let Some(remote) = self.remote.get(network) else {
            return;
        };
        for (_, record) in remote.tasks(key).filter(|(id, _)| !local.has(id)) {
            let same_zone = !self.zone.is_empty() && record.zone == self.zone;
            each(record, if same_zone { Prefer::Zone } else { Prefer::Any });
        }
    }

    /// Finds the service that has this address. A service with two families has two addresses.
    pub fn service_at(
        &self,
        network: &str,
        local: &LocalTasks,
        address: IpAddr,
    ) -> Option<Service> {
        let mut tasks = Tasks::default();
        let key = ServiceKey::Address(address);
        self.each_task(network, local, &key, |record, distance| {
            for task in record.addresses() {
                if record.service.virtual_ip_like(task) == Some(address) {
                    tasks.add(task, record, distance);
                }
            }
        });
        let backends = tasks.preferred();
        (!backends.is_empty()).then(|| Service {
            address,
            policy: policy(tasks.balance),
            backends,
        })
    }

    /// Whether connections from this host to the service's own address reach a task. Otherwise its name resolves to the tasks'
    /// addresses.
    pub fn reaches(&self, service: &Service) -> bool {
        self.host.socket_balancing || service.is_direct()
    }

    /// Ports that a service publishes through the routing mesh. Consecutive ports with the same tasks and settings are one range.
    pub fn ingress_ports(
        &self,
        network: &str,
        local: &LocalTasks,
        key: &ServiceKey,
    ) -> Vec<IngressPort> {
        let mut ports = BTreeMap::<(String, u16), (IngressPort, Tasks)>::new();
        self.each_task(network, local, key, |record, distance| {
            for port in &record.service.ingress_ports {
                let id = (port.protocol.clone(), port.published);
                let (merged, tasks) = ports.entry(id).or_insert_with(|| {
                    let port = IngressPort {
                        protocol: port.protocol.clone(),
                        first: port.published,
                        last: port.published,
                        backends: BTreeMap::new(),
                        masquerade: false,
                        sticky: false,
                        bind: port.bind,
                        proxied: BTreeMap::new(),
                        local: BTreeSet::new(),
                    };
                    (port, Tasks::default())
                });
                for task in record.addresses() {
                    tasks.add(task, record, distance);
                    let header = port.proxy.map(|header| (task, header));
                    merged.proxied.extend(header);
                }
                // During an update of the service, its old and new tasks can have different settings.
                merged.masquerade |= port.masquerade;
                if merged.bind != port.bind {
                    merged.bind = None;
                }
            }
        });
        let mut ranges: Vec<IngressPort> = Vec::new();
        for (mut port, tasks) in ports.into_values() {
            let default = Some(self.host.ingress_binding).filter(|ip| !ip.is_unspecified());
            port.bind = port.bind.or(default.map(ipnet::IpNet::from));
            port.sticky = tasks.balance.sticky;
            port.backends = tasks.preferred();
            port.proxied
                .retain(|task, _| port.backends.contains_key(task));
            match ranges.last_mut() {
                Some(last) if last.continues_with(&port) => last.last = port.last,
                _ => ranges.push(port),
            }
        }
        ranges
    }

    /// Whether a published port leads to a task that expects a PROXY header.
    pub fn needs_proxy(&self) -> bool {
        let Some(network) = self.all_networks().find(|n| n.ingress) else {
            return false;
        };
        let local = self.local_tasks(&network.id);
        let mut needed = false;
        self.each_task(&network.id, &local, &ServiceKey::Proxy, |_, _| {
            needed = true;
        });
        needed
    }
}

fn policy(balance: Balance) -> BalancePolicy {
    match balance {
        Balance { sticky: true, .. } => BalancePolicy::Sticky,
        Balance {
            least_connections: true,
            ..
        } => BalancePolicy::LeastConnections,
        _ => BalancePolicy::Random,
    }
}

/// Healthy tasks of a service.
#[derive(Default)]
struct Tasks {
    balance: Balance,
    /// Distance, address, and whether the task takes packets without translation.
    all: Vec<(Prefer, IpAddr, bool)>,
}

impl Tasks {
    fn add(&mut self, address: IpAddr, record: &NameRecord, distance: Prefer) {
        // During an update of the service, its old and new tasks can have different settings.
        self.balance = record.service.balance;
        self.all.push((distance, address, record.direct));
    }

    /// The tasks that are as near as the service prefers, or all if none is.
    fn preferred(&self) -> BTreeMap<IpAddr, bool> {
        let within = |limit: Prefer| {
            let near = self.all.iter().filter(move |(d, ..)| *d <= limit);
            near.map(|(_, address, direct)| (*address, *direct))
        };
        let preferred: BTreeMap<_, _> = within(self.balance.prefer).collect();
        match preferred.is_empty() {
            true => within(Prefer::Any).collect(),
            false => preferred,
        }
    }
}
