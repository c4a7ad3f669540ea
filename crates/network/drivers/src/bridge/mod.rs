//! `bridge`: a Linux bridge on the host, a veth pair for each endpoint, and NAT to the outside.

mod firewall;
mod links;
mod published_ports;
mod settings;

use std::net::IpAddr;

use cnm::RelayedPort;
use cnm::driver::{Capability, Driver, Gateway, Host, PublishesPorts};
use cnm::model::{Endpoint, Mapping, Network, Scope};
use engine_types::{Error, Result};
use ipnet::IpNet;
use netstate::{Ns, Row};

use crate::options::MIN_IPV6_MTU;
pub use firewall::transit::{Engine, forwarding_restrictions};
pub(crate) use firewall::transit::{host_link_rows, plugin_network_rows};
pub use firewall::{flannel_rows, host_firewall};
use settings::{GatewayMode, Settings, pools};

pub struct Bridge;

impl Driver for Bridge {
    fn name(&self) -> &'static str {
        "bridge"
    }

    fn capability(&self) -> Capability {
        Capability {
            scope: Scope::Local,
            addresses: true,
            macs: true,
            multi_host: false,
            on_demand: false,
        }
    }

    fn gateway(&self, _network: &Network) -> Gateway {
        Gateway::Own
    }

    fn validate(&self, network: &Network, others: &[&Network]) -> Result<()> {
        let Settings {
            bridge: name, mtu, ..
        } = Settings::read(network)?;
        if let Some(mtu) = mtu.filter(|mtu| network.enable_ipv6 && *mtu < MIN_IPV6_MTU) {
            return Err(Error::invalid(format!(
                "invalid MTU number: {mtu} (IPv6 needs {MIN_IPV6_MTU})"
            )));
        }
        for v6 in [false, true] {
            if pools(network, v6).count() > 1 {
                return Err(Error::forbidden(
                    "bridge driver doesn't support multiple subnets",
                ));
            }
        }
        for other in others {
            if Settings::of_stored(other).bridge == name {
                return Err(Error::forbidden(format!(
                    "cannot create network {} ({name}): conflicts with network {} ({name}): networks have same bridge name",
                    network.id, other.id
                )));
            }
        }
        Ok(())
    }

    fn network_rows(&self, network: &Network, host: &Host) -> Vec<Row> {
        let settings = Settings::of_stored(network);
        let mut rows = links::network_rows(network, &settings, &host.firewall);
        for v6 in [false, true] {
            if host.firewall.is_on(v6) && pools(network, v6).next().is_some() {
                rows.extend(firewall::network_rows(network, &settings, host, v6));
            }
        }
        rows
    }

    fn endpoint_rows(&self, network: &Network, endpoint: &Endpoint, sandbox: &Ns) -> Vec<Row> {
        links::endpoint_rows(network, &Settings::of_stored(network), endpoint, sandbox)
    }

    fn needs_gateway_address(&self, network: &Network, v6: bool) -> bool {
        // `validate` reports invalid options.
        let Ok(settings) = Settings::read(network) else {
            return true;
        };
        let inhibited = !v6 && settings.inhibit_ipv4 && network.internal;
        settings.mode(v6) != GatewayMode::Isolated && !inhibited
    }

    fn filtered_ns(&self, _network: &Network) -> Option<Ns> {
        Some(Ns::Host)
    }

    fn ports(&self) -> Option<&dyn PublishesPorts> {
        Some(self)
    }
}

impl PublishesPorts for Bridge {
    fn publishing_endpoint_rows(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        sandbox: &Ns,
        host: &Host,
    ) -> Vec<Row> {
        let mut settings = Settings::of_stored(network);
        let is_filtered = !settings.icc && host.bridge_chains && host.firewall.ipv4;
        if !is_filtered {
            return self.endpoint_rows(network, endpoint, sandbox);
        }
        let mut rows = firewall::hairpin::rows(&settings.bridge, endpoint, &host.firewall);
        // The rules take the place of the port's flag.
        settings.icc = true;
        rows.extend(links::endpoint_rows(network, &settings, endpoint, sandbox));
        rows
    }

    fn publish_rows(&self, _network: &Network, to: &Endpoint, ports: &[Mapping]) -> Vec<Row> {
        published_ports::rows(to, ports)
    }

    fn publish_bound_rows(
        &self,
        _network: &Network,
        to: &Endpoint,
        port: &Mapping,
        bind: &IpNet,
    ) -> Vec<Row> {
        published_ports::rows_within(to, port, bind)
    }

    fn local_task_rows(
        &self,
        protocol: &str,
        port: u16,
        tasks: &[IpAddr],
        total: usize,
    ) -> Vec<Row> {
        firewall::local_tasks::rows(protocol, port, tasks, total)
    }

    fn input_gate_rows(&self, host: &Host, v6: bool, has_ebpf: bool) -> Vec<Row> {
        firewall::host_input_rules::rows(host, v6, has_ebpf)
    }

    fn stranger_probe_rows(&self, forwarded: &[&RelayedPort], host: &Host) -> Vec<Row> {
        firewall::stranger_probes::rows(forwarded, host)
    }

    fn relay_filter_rows(
        &self,
        network: &Network,
        ports: &[&RelayedPort],
        host: &Host,
    ) -> Vec<Row> {
        let bridge = Settings::of_stored(network).bridge;
        firewall::relayed_clients::rows(network, &bridge, ports, host)
    }

    fn link_rows(
        &self,
        network: &Network,
        from: &Endpoint,
        to: &Endpoint,
        ports: &[(String, u16)],
    ) -> Vec<Row> {
        match Settings::of_stored(network).has_legacy_links() {
            true => firewall::link_rows(from, to, ports),
            false => Vec::new(),
        }
    }

    fn masquerade_rows(&self, _network: &Network, to: &Endpoint, from: &[IpNet]) -> Vec<Row> {
        firewall::masquerade_rows(to, from)
    }

    fn host_binding(&self, network: &Network) -> Option<IpAddr> {
        Settings::of_stored(network).host_binding
    }

    fn translates(&self, network: &Network, v6: bool) -> bool {
        Settings::of_stored(network).mode(v6) != GatewayMode::Routed
    }
}
