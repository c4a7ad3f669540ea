//! `overlay`: one network over many hosts, by VXLAN.
//!
//! ```text
//!   host                ov-<network>  (a namespace for each network)       sandbox
//!   UDP socket ◄──────► vxlan0 ──────────── br0 (gateway) ─── veth… ─────── eth0
//!                       neighbour and FDB
//!                       entries for each peer
//! ```
//!
//! Most packets between containers pass by `br0` and `vxlan0` ([`netstate::Row::FastPath`]).
//!
//! All this exists only while the host has an endpoint on the network. The VXLAN device answers ARP requests and neighbour
//! solicitations for peers from its permanent entries, so nothing is flooded to other hosts, unless the network has the option
//! `pontoon.multicast`. That also lets addresses [float](floating_addresses).

mod docker_tasks;
mod encryption;
mod fast_path;
mod firewall;
mod floating_addresses;
mod ingress;
mod links;
mod mtu;
mod routed_flows;
mod segments;
mod service_address;
mod service_task;

use std::net::IpAddr;

use cnm::driver::{Capability, Driver, EncryptingDevices, Gateway, Host, IngressRows, SpansHosts};
use cnm::model::{Endpoint, IngressPort, Mapping, Network, RoutedFlows, Scope, Service};
use engine_types::{Error, Result};
use ipnet::IpNet;
use netstate::{Ns, Row};
use peers::RemoteEndpoint;

use crate::options;

pub struct Overlay;

impl Driver for Overlay {
    fn name(&self) -> &'static str {
        "overlay"
    }

    fn capability(&self) -> Capability {
        Capability {
            scope: Scope::Swarm,
            addresses: true,
            macs: true,
            multi_host: true,
            on_demand: true,
        }
    }

    fn gateway(&self, _network: &Network) -> Gateway {
        Gateway::GatewayBridge
    }

    fn validate(&self, network: &Network, _others: &[&Network]) -> Result<()> {
        mtu::validate(network)?;
        options::boolean(network, options::MULTICAST, false)?;
        options::boolean(network, options::PREFER_HEALTHY, false)?;
        let missing = match network.scope {
            // There is nobody to hand out keys.
            Scope::Global => Some("a swarm"),
            _ => network.tunnel_v6.then_some("IPv4 between the hosts"),
        };
        if let Some(missing) = missing.filter(|_| options::is_encrypted(network)) {
            return Err(Error::not_implemented(format!(
                "cannot create network {}: option `encrypted` needs {missing}",
                network.name
            )));
        }
        // The managers allocate subnets and VNIs after this check.
        let allocated = network.scope != Scope::Local && !network.pools.is_empty();
        if allocated && segments::all(network).next().is_none() {
            return Err(Error::invalid("no VNI provided"));
        }
        Ok(())
    }

    fn network_rows(&self, network: &Network, host: &Host) -> Vec<Row> {
        links::network_rows(network, host)
    }

    fn endpoint_rows(&self, network: &Network, endpoint: &Endpoint, sandbox: &Ns) -> Vec<Row> {
        let mut rows = links::endpoint_rows(network, endpoint, sandbox);
        if *sandbox == Ns::Host {
            rows.extend(
                endpoint
                    .ips()
                    .flat_map(|own| crate::bridge::host_link_rows(&endpoint.ifname, own.is_ipv6())),
            );
        }
        rows
    }

    fn filtered_ns(&self, network: &Network) -> Option<Ns> {
        Some(segments::namespace(network))
    }

    fn hosts(&self) -> Option<&dyn SpansHosts> {
        Some(self)
    }
}

impl SpansHosts for Overlay {
    fn tunnel_devices(&self, network: &Network) -> Vec<(Ns, String)> {
        let tunnels = segments::all(network).map(|s| (segments::namespace(network), s.vxlan()));
        tunnels.collect()
    }

    fn bridge_to(&self, network: &Network, address: IpAddr) -> Option<(Ns, String)> {
        let segment = segments::of_address(network, address)?;
        Some((segments::namespace(network), segment.bridge()))
    }

    fn encrypting_devices(&self, network: &Network) -> Option<EncryptingDevices> {
        options::is_encrypted(network).then(|| EncryptingDevices {
            ns: encryption::namespace(),
            to_pontoon: encryption::DEVICE,
            to_docker: encryption::DOCKER_DEVICE,
            mtu: mtu::before_encryption,
        })
    }

    fn fast_path(&self, network: &Network, host: &Host) -> Result<(), &'static str> {
        fast_path::check(network, host)
    }

    fn underlay_mtu(&self, network: &Network) -> Option<u32> {
        mtu::underlay(network).ok()
    }

    fn peer_rows(
        &self,
        network: &Network,
        peer: &RemoteEndpoint,
        destination: &IpNet,
        host: &Host,
    ) -> Vec<Row> {
        links::peer_rows(network, peer, destination, host)
    }

    fn service_rows(&self, network: &Network, service: &Service, host: &Host) -> Vec<Row> {
        service_address::rows(network, service, host)
    }

    fn service_task_rows(
        &self,
        endpoint: &Endpoint,
        sandbox: &Ns,
        flows: RoutedFlows,
        host: &Host,
    ) -> Vec<Row> {
        service_task::rows(endpoint, sandbox, flows, host)
    }

    fn routed_client_rows(&self, network: &Network, client: &Endpoint, host: &Host) -> Vec<Row> {
        docker_tasks::client_rows(network, client, host)
    }

    fn service_client_rows(&self, network: &Network, sandbox: &Ns) -> Vec<Row> {
        match network.ingress {
            true => Vec::new(),
            false => service_address::client_rows(network, sandbox),
        }
    }

    fn ingress_sandbox_rows(
        &self,
        network: &Network,
        inside: &Endpoint,
        outside: &Endpoint,
        sandbox: &Ns,
    ) -> Vec<Row> {
        ingress::ingress_sandbox_rows(network, inside, outside, sandbox)
    }

    fn relayed_client_rows(&self, sandbox: &Ns) -> Vec<Row> {
        ingress::relayed_client_rows(sandbox)
    }

    fn ingress_port_rows(
        &self,
        _network: &Network,
        port: &IngressPort,
        outside: &Endpoint,
        sandbox: &Ns,
    ) -> IngressRows {
        ingress::port_rows(port, outside, sandbox)
    }

    fn overlapping_client_rows(
        &self,
        link: &str,
        other: IpNet,
        ports: &[Mapping],
        sandbox: &Ns,
    ) -> Vec<Row> {
        ingress::overlapping_client_rows(link, other, ports, sandbox)
    }

    fn direct_task_rows(
        &self,
        bridge: &Network,
        gateway: &Endpoint,
        own: IpAddr,
        ports: &[Mapping],
        sandbox: &Ns,
        host: &Host,
    ) -> Vec<Row> {
        ingress::direct_task_rows(bridge, gateway, own, ports, sandbox, host)
    }

    fn ingress_task_rows(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        own: IpNet,
        ports: &[Mapping],
        reply_from: Option<IpAddr>,
        sandbox: &Ns,
    ) -> Vec<Row> {
        ingress::task_rows(network, endpoint, own.addr(), ports, reply_from, sandbox)
    }
}
