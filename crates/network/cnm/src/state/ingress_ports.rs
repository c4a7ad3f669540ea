use std::collections::{BTreeMap, BTreeSet};

use socket2::Socket;

/// Protocol, first and last port.
pub(crate) type PortRange = (String, u16, u16);

/// Ports of this host that lead into the routing mesh.
#[derive(Default)]
pub(crate) struct IngressPorts(BTreeMap<PortRange, IngressPortUse>);

#[derive(Default)]
struct IngressPortUse {
    /// Number of services. During an update, an old and a new service can have the same port.
    services: usize,
    /// They keep other programs off the ports. Empty if another program had a port already.
    _sockets: Vec<Socket>,
}

impl IngressPorts {
    /// Replaces the ports of one service. Returns those that no service had before.
    pub fn replace(
        &mut self,
        former: &BTreeSet<PortRange>,
        ports: &BTreeSet<PortRange>,
    ) -> Vec<PortRange> {
        let mut added = Vec::new();
        for port in ports.difference(former) {
            let used = self.0.entry(port.clone()).or_default();
            used.services += 1;
            if used.services == 1 {
                added.push(port.clone());
            }
        }
        for port in former.difference(ports) {
            if let Some(used) = self.0.get_mut(port) {
                used.services -= 1;
                if used.services == 0 {
                    self.0.remove(port);
                }
            }
        }
        added
    }

    pub fn all(&self) -> impl Iterator<Item = &PortRange> {
        self.0.keys()
    }

    /// Lists the TCP ports, those of long ranges last.
    pub fn tcp(&self) -> impl Iterator<Item = u16> {
        let mut ranges = Vec::from_iter(self.0.keys().filter(|(protocol, ..)| protocol == "tcp"));
        ranges.sort_by_key(|(_, first, last)| last - first);
        ranges
            .into_iter()
            .flat_map(|(_, first, last)| *first..=*last)
    }

    /// Keeps sockets open as long as the ports are used.
    pub fn hold(&mut self, port: &PortRange, sockets: Vec<Socket>) {
        if let Some(used) = self.0.get_mut(port) {
            used._sockets = sockets;
        }
    }
}
