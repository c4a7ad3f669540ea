//! Changes the services that are balanced in sockets, and their clients.

use std::collections::BTreeSet;
use std::io;

use super::batch::Batch;
use crate::bpf::NetnsCookie;
use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::row::{Ns, Row};

impl Batch<'_> {
    pub(super) fn change_services(&mut self, changes: &[Change]) -> Result<(), Error> {
        for change in changes {
            let row = change.new.as_ref().or(change.old.as_ref());
            let Some(row @ (Row::ServiceClients { .. } | Row::Service { .. })) = row else {
                continue;
            };
            match self.kernel.set_service_row(row, change.new.is_some()) {
                Ok(()) => self.outcome.done.push(change.clone()),
                Err(error) => {
                    let verb = if change.new.is_some() {
                        "add"
                    } else {
                        "remove"
                    };
                    self.note(Error::new(format!("cannot {verb} {row}"), error))?;
                }
            }
        }
        Ok(())
    }
}

impl Kernel {
    fn set_service_row(&mut self, row: &Row, wanted: bool) -> io::Result<()> {
        let cookie = match row {
            Row::ServiceClients { ns, .. } if wanted => self.netns_cookie(ns)?,
            _ => 0,
        };
        let Some(balancer) = &mut self.balancer else {
            return Err(io::Error::other(
                "this host does not support load balancing in sockets",
            ));
        };
        match row {
            Row::ServiceClients {
                ns,
                subnet,
                network,
            } if wanted => balancer.set_subnet(ns, cookie, *subnet, *network),
            Row::ServiceClients { ns, subnet, .. } => balancer.remove_subnet(ns, *subnet),
            Row::Service {
                network,
                address,
                backends,
                policy,
            } => {
                let none = BTreeSet::new();
                let backends = if wanted { backends } else { &none };
                balancer.set_service(*network, *address, backends, *policy)
            }
            _ => Ok(()),
        }
    }

    pub fn netns_cookie(&mut self, ns: &Ns) -> io::Result<NetnsCookie> {
        let namespace = self.namespaces.get(ns).map_err(io::Error::other)?;
        Ok(namespace.rtnetlink.netns_cookie()?)
    }

    /// Removes services and clients that a previous run left in the BPF maps and nobody has declared. Returns how many there
    /// were.
    pub fn remove_undeclared_services(&mut self, desired: &Desired) -> io::Result<usize> {
        let (mut subnets, mut services) = (BTreeSet::new(), BTreeSet::new());
        for ns in desired.namespaces() {
            for (_, row) in desired.in_ns(&ns) {
                match row {
                    Row::ServiceClients { ns, subnet, .. } => {
                        subnets.extend(self.netns_cookie(ns).map(|cookie| (cookie, *subnet)));
                    }
                    Row::Service {
                        network, address, ..
                    } => drop(services.insert((*network, *address))),
                    _ => {}
                }
            }
        }
        match &self.balancer {
            Some(balancer) => balancer.retain(&subnets, &services),
            None => Ok(0),
        }
    }
}
