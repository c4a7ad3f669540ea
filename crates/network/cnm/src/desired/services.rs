use std::collections::BTreeMap;
use std::net::IpAddr;

use netstate::{BalancePolicy, OwnerRows, Row};

use super::ingress::ingress_rows;
use crate::model::{Filtering, Network, Service};
use crate::state::{DesiredRows, OutOfDate, PortRange, ServiceChanges, ServiceKey, State};

/// Rows of services that have changed, by network. They have to be committed or reverted, depending on whether the kernel
/// accepts them.
pub(crate) struct ChangedServices(BTreeMap<String, ServiceChanges>);

impl ChangedServices {
    /// Works out the rows of services that are out of date on these networks.
    pub fn find(state: &mut State, networks: &[String]) -> Self {
        let changes = networks.iter().filter_map(|id| {
            let out_of_date = state.networks.services_mut(id)?.take_out_of_date();
            Some((id.clone(), changes(state, id, out_of_date)?))
        });
        Self(changes.collect())
    }

    /// The same for exactly `count` services, if that many are out of date. Those of the ingress network change together.
    pub fn find_batch(state: &mut State, id: &str, count: usize) -> Option<Self> {
        if state.network(id).ok()?.ingress {
            return None;
        }
        let out_of_date = state.networks.services_mut(id)?.take_batch(count)?;
        let changes = changes(state, id, out_of_date)?;
        Some(Self([(id.to_owned(), changes)].into()))
    }

    /// The rows for the kernel; they are returned only once.
    pub fn take_rows(&mut self) -> Vec<OwnerRows> {
        self.0.values_mut().flat_map(|c| c.take_rows()).collect()
    }

    /// The kernel has the rows now. Returns the host's ports that lead into the routing mesh and did not before.
    pub fn commit(self, state: &mut State) -> Vec<PortRange> {
        let mut added = Vec::new();
        for (id, changes) in self.0 {
            if let Some(services) = state.networks.services_mut(&id) {
                added.extend(services.commit(changes, &mut state.ingress_ports));
            }
        }
        added
    }

    /// The kernel has refused the rows.
    pub fn revert(self, state: &mut State) {
        for (id, changes) in self.0 {
            if let Some(services) = state.networks.services_mut(&id) {
                services.revert(changes);
            }
        }
    }
}

fn changes(state: &mut State, id: &str, mut out_of_date: OutOfDate) -> Option<ServiceChanges> {
    let entry = state.networks.get(id)?;
    let mut desired = service_rows(state, &entry.network, &out_of_date);
    let former = &entry.services.refusing;
    if out_of_date.all {
        out_of_date
            .keys
            .extend(former.iter().copied().map(ServiceKey::Address));
    }
    let mut refusing = Vec::new();
    for key in &out_of_date.keys {
        let owner = key.owner(id);
        if let ServiceKey::Address(address) = *key
            && desired.get(&owner).is_none_or(|new| new.rows.is_empty())
            && (entry.services.has_rows(&owner) || former.contains(&address))
            && let Some(rows) = refusal_rows(state, &entry.network, address)
        {
            desired.insert(owner, DesiredRows::new(rows));
            refusing.push(address);
        }
    }
    let services = state.networks.services_mut(id)?;
    for oldest in services.set_refusing(&out_of_date, refusing) {
        let key = ServiceKey::Address(oldest);
        desired.insert(key.owner(id), DesiredRows::default());
        // So it is tried again if the kernel refuses the change.
        out_of_date.keys.insert(key);
    }
    Some(services.changes(out_of_date, desired))
}

/// Rows that refuse connections to a service without tasks, unless an endpoint has its address by now.
fn refusal_rows(state: &State, network: &Network, address: IpAddr) -> Option<Vec<Row>> {
    let id = &network.id;
    let is_local = state
        .endpoints_on(id)
        .any(|(_, endpoint)| endpoint.has(&address));
    let is_remote = state.peer_at(id, address).is_some();
    // A policy would drop the connection, which takes longer to fail than an ARP request without an answer.
    let is_filtered = state.filtering.get(id) == Some(&Filtering::Enforce);
    if is_local || is_remote || is_filtered || !state.is_in_use(id) {
        return None;
    }
    let service = Service {
        address,
        policy: BalancePolicy::Random,
        backends: BTreeMap::new(),
    };
    Some(
        state
            .tunnel_driver(network)?
            .service_rows(network, &service, &state.host),
    )
}

/// Rows by owner that lead to services from this host. There are none unless this host has an endpoint on the network.
fn service_rows(
    state: &State,
    network: &Network,
    out_of_date: &OutOfDate,
) -> BTreeMap<String, DesiredRows> {
    if *out_of_date == OutOfDate::default() {
        return BTreeMap::new();
    }
    let local = state.local_tasks(&network.id);
    let keys = match out_of_date.all {
        true => state.service_keys(&network.id, &local),
        false => out_of_date.keys.clone(),
    };
    let none = |key: &ServiceKey| (key.owner(&network.id), DesiredRows::default());
    let mut desired: BTreeMap<_, _> = keys.iter().map(none).collect();
    let driver = state.tunnel_driver(network);
    let Some(driver) = driver.filter(|_| !local.endpoints.is_empty()) else {
        return desired;
    };
    if network.ingress {
        let rows = ingress_rows(state, network, driver, &local, &keys, out_of_date.all);
        desired.extend(rows);
        return desired;
    }
    for key in &keys {
        if let ServiceKey::Address(address) = key
            && let Some(service) = state.service_at(&network.id, &local, *address)
            && state.reaches(&service)
        {
            let rows = driver.service_rows(network, &service, &state.host);
            desired.insert(key.owner(&network.id), DesiredRows::new(rows));
        }
    }
    desired
}
