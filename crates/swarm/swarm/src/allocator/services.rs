//! Allocates a service's endpoint: virtual addresses in each of its networks, and its published ports.

use raft_store::{Error, Kind, State};
use swarm_wire::pb;
use swarm_wire::pb::endpoint::VirtualIp;
use swarm_wire::pb::endpoint_spec::ResolutionMode;

use super::leases::is_waiting_for_plugin;
use super::subnets::Holder;
use super::{Allocator, addresses};
use crate::ext::{NetworkExt, ServiceExt};
use crate::pass::Pass;

impl Allocator {
    pub(super) fn allocate_services(&mut self, pass: &mut Pass) -> Result<(), Error> {
        self.ports.reserved = crate::anywhere::Switch::of(pass.state()).reserved_ports();
        let pending = std::mem::take(&mut self.pending.services);
        // Reserve the fixed addresses of all services, also on new networks, before a service gets a free one.
        for service in pending
            .iter()
            .filter_map(|id| pass.state().services.get(id))
        {
            let holder: Holder = (Kind::Service, service.id.clone());
            let used = addresses::service_addresses(service);
            self.networks.set_used(holder, used);
        }
        for id in pending {
            self.failures.remove(&id);
            let state = pass.state();
            let Some(service) = state.services.get(&id) else {
                continue;
            };
            let holder: Holder = (Kind::Service, id.clone());
            let before = (self.networks.used_by(&holder), self.ports.used_by(&id));
            match self.endpoint(state, service, &holder) {
                Ok(endpoint) => {
                    let mut new = service.as_ref().clone();
                    new.endpoint = endpoint;
                    let used = addresses::service_addresses(&new);
                    self.networks.set_used(holder, used);
                    if new != **service {
                        pass.update(new)?;
                    }
                }
                Err(reason) => {
                    self.networks.set_used(holder, before.0);
                    self.ports.set_used(&id, before.1);
                    if !is_waiting_for_plugin(&reason) {
                        tracing::warn!(
                            service = id,
                            reason,
                            "failed to allocate the endpoint of a service"
                        );
                    }
                    self.failures.insert(id.clone(), reason);
                    self.failed.services.insert(id);
                }
            }
        }
        Ok(())
    }

    /// Returns the endpoint that the service has to have. Keeps addresses and ports of the present one where possible.
    fn endpoint(
        &mut self,
        state: &State,
        service: &pb::Service,
        holder: &Holder,
    ) -> Result<Option<pb::Endpoint>, String> {
        let spec = service.endpoint_spec();
        let wanted_ports = spec.map_or(&[][..], |spec| &spec.ports);
        let vip = spec.is_none_or(|spec| spec.mode() == ResolutionMode::Vip);
        if service.endpoint.is_none() && service.networks().is_empty() && wanted_ports.is_empty() {
            return Ok(None);
        }
        let old = service.endpoint.clone().unwrap_or_default();
        let ports = self.ports.allocate(&service.id, wanted_ports, &old.ports)?;
        let mut virtual_ips = Vec::new();
        if vip {
            let ingress = state.networks.values().find(|network| network.is_ingress());
            let ingress = match service.needs_ingress() {
                true => Some(ingress.ok_or("ingress network is missing")?.id.as_str()),
                false => None,
            };
            let networks = service
                .networks()
                .iter()
                .map(|config| config.target.as_str());
            for network in ingress.into_iter().chain(networks) {
                virtual_ips.extend(self.virtual_ips(holder, network, &old.virtual_ips)?);
            }
        }
        Ok(Some(pb::Endpoint {
            spec: spec.cloned(),
            ports,
            virtual_ips,
        }))
    }

    /// Returns a virtual address of each family that the network has. IPv4 comes first, since Docker's nodes only use the first.
    fn virtual_ips(
        &mut self,
        holder: &Holder,
        network: &str,
        before: &[VirtualIp],
    ) -> Result<Vec<VirtualIp>, String> {
        let virtual_ip = |addr: String| VirtualIp {
            network_id: network.to_owned(),
            addr,
        };
        // Each node allocates the addresses itself.
        if self.networks.is_node_local(network) {
            return Ok(vec![virtual_ip(String::new())]);
        }
        let used = self.networks.used_by(holder);
        let mut virtual_ips = Vec::new();
        for v6 in self.networks.families(network)? {
            let kept = before.iter().find(|vip| {
                let address = addresses::parse(&vip.addr).filter(|a| a.is_ipv6() == v6);
                address.is_some_and(|a| used.contains(&(network.to_owned(), a)))
            });
            virtual_ips.push(virtual_ip(match kept {
                Some(vip) => vip.addr.clone(),
                None => self.networks.allocate_address(holder, network, v6, None)?,
            }));
        }
        Ok(virtual_ips)
    }
}
