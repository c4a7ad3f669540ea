//! Allocates the ports that services publish on the routing mesh.

use std::collections::{BTreeMap, BTreeSet};

use swarm_wire::pb;
use swarm_wire::pb::port_config::PublishMode;

/// SwarmKit's range for ports that the user has not chosen (manager/allocator/portallocator.go).
const FIRST: u32 = 30000;
const LAST: u32 = 32767;

/// Protocol and port.
pub type Port = (i32, u32);

#[derive(Default)]
pub struct Ports {
    used: BTreeMap<String, BTreeSet<Port>>,
    last: BTreeMap<i32, u32>,
    released: bool,
    /// The ports of the tunnel.
    pub reserved: Vec<Port>,
}

impl Ports {
    pub fn used_by(&self, service: &str) -> BTreeSet<Port> {
        self.used.get(service).cloned().unwrap_or_default()
    }

    /// Sets the ports that a service uses, and releases its others.
    pub fn set_used(&mut self, service: &str, wanted: BTreeSet<Port>) {
        let before = match wanted.is_empty() {
            true => self.used.remove(service).unwrap_or_default(),
            false => self
                .used
                .insert(service.to_owned(), wanted.clone())
                .unwrap_or_default(),
        };
        self.released |= before.difference(&wanted).next().is_some();
    }

    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.released)
    }

    #[cfg(test)]
    pub fn usage(&self) -> BTreeMap<String, BTreeSet<Port>> {
        self.used.clone()
    }

    fn holder(&self, port: Port) -> Option<&str> {
        let mut holders = self.used.iter();
        let holder = holders.find(|(_, ports)| ports.contains(&port))?;
        Some(holder.0)
    }

    /// Returns the service's ports, each with a number: the one that the user has chosen, the one it had before, or the next free
    /// one. Ports in host mode are returned unchanged, because the nodes choose them.
    pub fn allocate(
        &mut self,
        service: &str,
        spec: &[pb::PortConfig],
        before: &[pb::PortConfig],
    ) -> Result<Vec<pb::PortConfig>, String> {
        let mut mine: BTreeSet<Port> = BTreeSet::new();
        for port in spec
            .iter()
            .filter(|port| on_ingress(port) && port.published_port != 0)
        {
            let number = (port.protocol, port.published_port);
            if self.holder(number).is_some_and(|holder| holder != service) {
                return Err(format!("port '{}' is already in use", port.published_port));
            }
            mine.insert(number);
        }
        let used = self.used_by(service);
        let mut ports = spec.to_vec();
        for port in ports
            .iter_mut()
            .filter(|port| on_ingress(port) && port.published_port == 0)
        {
            let same = |old: &&pb::PortConfig| {
                on_ingress(old)
                    && (&old.name, old.protocol, old.target_port)
                        == (&port.name, port.protocol, port.target_port)
                    && !mine.contains(&(old.protocol, old.published_port))
                    && used.contains(&(old.protocol, old.published_port))
            };
            port.published_port = match before.iter().find(same) {
                Some(old) => old.published_port,
                None => self.next(port.protocol, &mine)?,
            };
            mine.insert((port.protocol, port.published_port));
        }
        self.set_used(service, mine);
        Ok(ports)
    }

    fn next(&mut self, protocol: i32, mine: &BTreeSet<Port>) -> Result<u32, String> {
        let free = |number: &u32| {
            let port = (protocol, *number);
            !mine.contains(&port) && !self.reserved.contains(&port) && self.holder(port).is_none()
        };
        let after = self.last.get(&protocol).map_or(FIRST, |last| last + 1);
        let number = (after..=LAST)
            .find(free)
            .or_else(|| (FIRST..=LAST).find(free))
            .ok_or_else(|| format!("no free port left between {FIRST} and {LAST}"))?;
        self.last.insert(protocol, number);
        Ok(number)
    }
}

/// Returns the ports that a service has on the routing mesh.
pub fn service_ports(service: &pb::Service) -> BTreeSet<Port> {
    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports
        .filter(|port| on_ingress(port) && port.published_port != 0)
        .map(|port| (port.protocol, port.published_port))
        .collect()
}

fn on_ingress(port: &pb::PortConfig) -> bool {
    port.publish_mode() == PublishMode::Ingress
}
