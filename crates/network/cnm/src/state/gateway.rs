//! Which endpoint gives a sandbox its default routes.

use std::cmp::Reverse;

use super::State;
use crate::driver::Gateway;
use crate::model::{Endpoint, Network, Sandbox};

impl State {
    /// The endpoint that gives the default route of a family: the first by [`Self::rank`] that has one.
    pub fn gateway_of<'a>(
        &'a self,
        sandbox: &'a Sandbox,
        v6: bool,
    ) -> Option<(&'a Endpoint, &'a Network)> {
        let candidates = sandbox.endpoints.iter().filter_map(|endpoint| {
            let network = self.network(&endpoint.network).ok()?;
            self.offers_default_route(network, endpoint, v6)
                .then_some((endpoint, network))
        });
        candidates.min_by_key(|(endpoint, network)| self.rank(network, endpoint))
    }

    /// Orders the endpoints of a sandbox as Docker does: by priority, ordinary networks before internal ones, then those with
    /// default routes for more families, then by network name. An endpoint on `docker_gwbridge` that we added comes last.
    pub fn rank<'a>(&self, network: &'a Network, endpoint: &Endpoint) -> impl Ord + use<'a> {
        let offers = |v6| u8::from(self.offers_default_route(network, endpoint, v6));
        (
            endpoint.is_gateway,
            Reverse(endpoint.settings.gw_priority),
            network.internal,
            Reverse(offers(false) + offers(true)),
            &network.name,
        )
    }

    fn offers_default_route(&self, network: &Network, endpoint: &Endpoint, v6: bool) -> bool {
        let has_next_hop = self.driver(network).is_ok_and(|driver| {
            let hops = driver.next_hops(network, endpoint);
            hops.iter().any(|hop| hop.is_ipv6() == v6)
        });
        // On a parent link, the route may lead to the interface, or come from a router's advertisement.
        let has_route =
            has_next_hop || (endpoint.address(v6).is_some() && self.has_parent_link(network));
        has_route && self.routes_outside(network, endpoint)
    }

    pub fn has_default_route(&self, sandbox: &Sandbox) -> bool {
        [false, true]
            .iter()
            .any(|v6| self.gateway_of(sandbox, *v6).is_some())
    }

    /// Whether the endpoint's own network gives a default route, and not `docker_gwbridge`.
    pub fn routes_outside(&self, network: &Network, endpoint: &Endpoint) -> bool {
        self.endpoint_gateway(network, endpoint).leads_out()
    }

    pub fn gateway(&self, network: &Network) -> Gateway {
        match self.driver(network) {
            Ok(driver) if !network.internal => driver.gateway(network),
            _ => Gateway::Nowhere,
        }
    }

    pub fn endpoint_gateway(&self, network: &Network, endpoint: &Endpoint) -> Gateway {
        if network.pools.is_empty() && self.has_parent_link(network) {
            return Gateway::Nowhere;
        }
        match self.driver(network) {
            Ok(driver) if !network.internal => driver.endpoint_gateway(network, endpoint),
            _ => Gateway::Nowhere,
        }
    }

    /// Whether the sandbox gets a default route only by an additional endpoint on `docker_gwbridge`.
    pub fn needs_gateway_bridge(&self, sandbox: &Sandbox) -> bool {
        let gateways = || {
            let others = sandbox.endpoints.iter().filter(|e| !e.is_gateway);
            others.filter_map(|e| Some(self.endpoint_gateway(self.network(&e.network).ok()?, e)))
        };
        sandbox.spec.role.is_own()
            && gateways().any(|g| g == Gateway::GatewayBridge)
            && !gateways().any(Gateway::leads_out)
    }
}
