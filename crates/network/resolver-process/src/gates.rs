//! Applies rules about DNS names: refuses other names, and writes the addresses of allowed ones
//! into the policy filter's map before the container gets them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, io};

use cnm::resolvers::{NamePolicy, Resolved};
use dns::{Permission, Resolution};
use netstate::ResolvedAddresses;
use parking_lot::{Mutex, MutexGuard};

use crate::lookups::Lookups;
use crate::update::Parts;

/// The most addresses of a sandbox with rules about names.
const MAX_ADDRESSES: usize = 8192;
/// The most addresses of another sandbox. They only give names to its flows.
const MAX_WITHOUT_RULES: usize = 1024;

/// The gates of all sandboxes.
#[derive(Default)]
pub struct Gates {
    by_container: BTreeMap<String, Arc<Gate>>,
    /// The kernel's map, with its id.
    map: Option<(u32, Arc<ResolvedAddresses>)>,
}

#[derive(Default)]
struct Gate(Mutex<GateState>);

#[derive(Default)]
struct GateState {
    lookups: Lookups,
    policy: Option<NamePolicy>,
    map: Option<Arc<ResolvedAddresses>>,
    /// The number of addresses for which the map has room, whatever other sandboxes do.
    share: usize,
}

impl Gates {
    pub fn get(&self, container: &str) -> Option<Arc<dyn dns::Gate>> {
        let gate: Arc<Gate> = self.by_container.get(container)?.clone();
        Some(gate)
    }

    pub fn describe(&self, container: &str, address: IpAddr) -> Resolved {
        let Some(gate) = self.by_container.get(container) else {
            return Resolved::default();
        };
        let state = gate.lock();
        let mut resolved = state.lookups.describe(ResolvedAddresses::now(), address);
        if let Some(policy) = &state.policy
            && !policy.can_grant(address)
        {
            resolved.patterns.clear();
        }
        resolved
    }

    /// Brings the gates and the kernel's map up to date.
    pub fn set(&mut self, parts: &Parts) {
        let mut outdated = self.set_policies(parts);
        let is_new_map = self.map.as_ref().map(|(id, _)| *id) != parts.resolved_map;
        // In an upgrade, everything is sent again once the former process has stopped.
        let is_complete = parts.removed.is_none();
        if is_new_map || is_complete {
            report(self.open(parts.resolved_map));
            outdated = self.by_container.values().cloned().collect();
        }
        if !outdated.is_empty() {
            self.share_map();
        }
        for gate in outdated {
            let state = gate.lock();
            report(state.write(&state.lookups.addresses()));
        }
    }

    /// Adds, changes and removes gates. Returns those whose policy has changed.
    fn set_policies(&mut self, parts: &Parts) -> Vec<Arc<Gate>> {
        let removed = parts.removed.clone().unwrap_or_else(|| {
            let known = self.by_container.keys();
            known
                .filter(|id| !parts.resolvers.contains_key(*id))
                .cloned()
                .collect()
        });
        let mut changes = Vec::new();
        for container in &removed {
            changes.extend(self.by_container.remove(container).map(|gate| (gate, None)));
        }
        for (container, settings) in &parts.resolvers {
            let gate = self.by_container.entry(container.clone()).or_default();
            changes.push((gate.clone(), settings.policy.as_ref()));
        }
        changes.retain(|(gate, policy)| gate.lock().policy.as_ref() != *policy);
        for (gate, policy) in &changes {
            report(gate.lock().set_policy(*policy));
        }
        changes.into_iter().map(|(gate, _)| gate).collect()
    }

    /// Opens the map, takes over the entries of known endpoints, and removes the others.
    fn open(&mut self, id: Option<u32>) -> io::Result<()> {
        self.map = None;
        let Some(id) = id else { return Ok(()) };
        let map = ResolvedAddresses::open(id)?;
        let mut owners = BTreeMap::new();
        for gate in self.by_container.values() {
            owners.extend(gate.lock().endpoints().iter().map(|id| (*id, gate)));
        }
        for (endpoint, address, grants) in map.list()? {
            match owners.get(&endpoint) {
                Some(gate) => gate.lock().lookups.adopt(address, &grants),
                None => map.remove(endpoint, address)?,
            }
        }
        self.map = Some((id, Arc::new(map)));
        Ok(())
    }

    /// Gives each gate the map, and an equal part of it for each endpoint.
    fn share_map(&self) {
        let gates = self.by_container.values();
        let endpoints: usize = gates
            .clone()
            .map(|gate| gate.lock().endpoints().len())
            .sum();
        for gate in gates {
            let mut state = gate.lock();
            state.map = self.map.as_ref().map(|(_, map)| map.clone());
            state.share = ResolvedAddresses::CAPACITY / endpoints.max(1);
            report(state.trim());
        }
    }
}

fn report(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot update the addresses that rules about DNS names allow");
    }
}

impl GateState {
    fn is_enforced(&self) -> bool {
        self.policy
            .as_ref()
            .is_some_and(|policy| policy.is_enforced)
    }

    fn endpoints(&self) -> &[u64] {
        self.policy
            .as_ref()
            .map_or_default(|policy| policy.endpoints.as_slice())
    }

    /// Replaces the policy, and removes the entries of endpoints that it does not have.
    fn set_policy(&mut self, policy: Option<&NamePolicy>) -> io::Result<()> {
        let mut gone = self.endpoints().to_vec();
        self.policy = policy.cloned();
        if let Some(policy) = policy {
            self.lookups.apply(policy);
            gone.retain(|endpoint| !policy.endpoints.contains(endpoint));
        }
        let Some(map) = &self.map else { return Ok(()) };
        for endpoint in gone {
            for address in self.lookups.addresses() {
                map.remove(endpoint, address)?;
            }
        }
        Ok(())
    }

    fn trim(&mut self) -> io::Result<()> {
        let limit = if self.policy.is_some() && self.map.is_some() {
            self.share.min(MAX_ADDRESSES)
        } else {
            MAX_WITHOUT_RULES
        };
        let gone = self.lookups.trim(ResolvedAddresses::now(), limit);
        self.write(&gone)
    }

    /// Brings the map's entries for these addresses up to date. Without a map, there are no policy
    /// filters yet.
    fn write(&self, addresses: &[IpAddr]) -> io::Result<()> {
        let (Some(policy), Some(map)) = (&self.policy, &self.map) else {
            return Ok(());
        };
        for &address in addresses {
            let grants = self.lookups.grants(address);
            let is_allowed = !grants.is_empty() && policy.can_grant(address);
            for &endpoint in &policy.endpoints {
                if is_allowed {
                    map.set(endpoint, address, grants)?;
                } else {
                    map.remove(endpoint, address)?;
                }
            }
        }
        Ok(())
    }
}

impl Gate {
    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.0.lock()
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gate")
    }
}

impl dns::Gate for Gate {
    fn permit(&self, name: &str) -> Permission {
        let state = self.lock();
        let Some(policy) = &state.policy else {
            return Permission::Allowed;
        };
        let mut origins = state.lookups.origins(ResolvedAddresses::now(), name);
        if policy.allows(name) || origins.any(|origin| policy.matching(origin).next().is_some()) {
            return Permission::Allowed;
        }
        policy.refusal(name)
    }

    fn is_enforced(&self) -> bool {
        self.lock().is_enforced()
    }

    fn take_expiring(&self) -> Vec<(String, bool)> {
        let state = &mut *self.lock();
        let Some(policy) = &state.policy else {
            return Vec::new();
        };
        state
            .lookups
            .take_expiring(ResolvedAddresses::now(), policy)
    }

    fn renew(&self, resolution: &Resolution) {
        let state = &mut *self.lock();
        if let Some(policy) = &state.policy {
            state
                .lookups
                .renew(ResolvedAddresses::now(), resolution, policy);
            report(state.write(&resolution.addresses));
        }
    }

    fn admit(&self, resolution: &Resolution) -> io::Result<()> {
        let state = &mut *self.lock();
        state
            .lookups
            .add(ResolvedAddresses::now(), resolution, state.policy.as_ref());
        let trimmed = state.trim();
        let written = state.write(&resolution.addresses);
        if state.is_enforced() {
            trimmed.and(written)
        } else {
            Ok(())
        }
    }
}
