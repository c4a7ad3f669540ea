//! Networks whose driver is a plugin. `cnm` asks the plugin and stores its answers; the rows here follow from them.
//!
//! ```text
//!   <link> on the host, created by the plugin ──moved──► eth0 in the sandbox
//! ```

use std::net::IpAddr;

use cnm::driver::{Capability, Driver, Gateway, Host};
use cnm::model::{Endpoint, Network, Scope};
use engine_types::Result;
use netstate::{Link, LinkKind, Ns, Route, Row};

use crate::bridge::plugin_network_rows;
use crate::rows::{addresses, link};

pub struct Remote {
    name: String,
    scope: Scope,
}

impl Remote {
    pub fn new(name: &str, scope: Scope) -> Self {
        let name = name.to_string();
        Self { name, scope }
    }
}

impl Driver for Remote {
    fn name(&self) -> &str {
        &self.name
    }
    fn capability(&self) -> Capability {
        Capability {
            scope: self.scope,
            addresses: true,
            macs: true,
            multi_host: self.scope == Scope::Global,
            on_demand: false,
        }
    }

    /// The gateway that the plugin names. Publishing ports is up to the plugin too.
    fn gateway(&self, _network: &Network) -> Gateway {
        Gateway::Router
    }

    /// Accepts everything: the plugin does the checks.
    fn validate(&self, _network: &Network, _others: &[&Network]) -> Result<()> {
        Ok(())
    }

    /// The plugin sets up the network itself. These rows only let the host forward its packets.
    fn network_rows(&self, network: &Network, host: &Host) -> Vec<Row> {
        plugin_network_rows(network, &host.firewall)
    }

    fn endpoint_rows(&self, _network: &Network, endpoint: &Endpoint, sandbox: &Ns) -> Vec<Row> {
        let Some(joined) = &endpoint.joined else {
            return Vec::new();
        };
        let Some(from) = joined.link.clone() else {
            return Vec::new();
        };
        let name = &endpoint.ifname;
        let mut rows = vec![Row::Link(Link {
            mac: endpoint.known_mac(),
            ..link(sandbox, name, LinkKind::MovedFromHost { from })
        })];
        rows.extend(addresses(endpoint, sandbox));
        rows.extend(joined.routes.iter().map(|route| {
            Row::Route(Route {
                ns: sandbox.clone(),
                dst: route.dst,
                via: route.via,
                link: name.clone(),
                table: None,
                onlink: false,
            })
        }));
        rows
    }

    /// Like in Docker, an endpoint without a gateway or default route also gets an interface on `docker_gwbridge`, unless the
    /// plugin declines it.
    fn endpoint_gateway(&self, _network: &Network, endpoint: &Endpoint) -> Gateway {
        match &endpoint.joined {
            None => Gateway::Nowhere,
            Some(joined) if !joined.gateways.is_empty() => Gateway::Router,
            Some(joined) if joined.routes.iter().any(|r| r.dst.prefix_len() == 0) => {
                Gateway::Router
            }
            Some(joined) if joined.no_gateway => Gateway::Nowhere,
            Some(_) => Gateway::GatewayBridge,
        }
    }

    fn next_hops(&self, _network: &Network, endpoint: &Endpoint) -> Vec<IpAddr> {
        let joined = endpoint.joined.as_ref().filter(|j| j.link.is_some());
        joined.map_or_default(|j| j.gateways.clone())
    }
}
