use std::net::IpAddr;

use async_trait::async_trait;
use engine_types::pontoon::{Encryption, Explanation};
use engine_types::{Error, Result};
use explain::{Container, Endpoint, Networks, Route, Target};

use super::Controller;
use crate::desired::route;
use crate::model::{Mode, Sandbox, Scope};
use crate::state::State;

impl Controller {
    /// Diagnoses connectivity from a container to another one, or to a name or address (`pontoon network explain`).
    pub async fn explain(&self, from: Container<'_>, to: Target<'_>) -> Result<Explanation> {
        explain::explain(self.0.kernel.as_ref(), self, from, to).await
    }
}

#[async_trait]
impl Networks for Controller {
    fn sandbox(&self, container: &str) -> Option<explain::Sandbox> {
        let state = self.0.state();
        let sandbox = find_sandbox(&state, container)?;
        let endpoints = sandbox.endpoints.iter().filter(|e| !e.is_gateway);
        let endpoints = endpoints.filter_map(|e| {
            let network = state.network(&e.network).ok()?;
            Some(Endpoint {
                network_id: network.id.clone(),
                network: network.name.clone(),
                addresses: e.ips().collect(),
                subnets: network.pools.iter().map(|pool| pool.subnet).collect(),
            })
        });
        Some(explain::Sandbox {
            name: sandbox.spec.name().into(),
            ns: sandbox.ns(),
            has_resolver: state.needs_resolver(sandbox),
            endpoints: endpoints.collect(),
        })
    }

    fn route(&self, container: &str, to: IpAddr) -> Option<Route> {
        let state = self.0.state();
        route(&state, find_sandbox(&state, container)?, to)
    }

    async fn encryption(&self, host: IpAddr) -> Result<Encryption> {
        let swarm = self.0.control_plane(Scope::Swarm);
        let none = || Error::unavailable("this host is in no swarm");
        swarm.ok_or_else(none)?.encryption(host).await
    }
}

/// The sandbox that a container's packets leave from: its own, or the one that it shares.
fn find_sandbox<'a>(state: &'a State, container: &str) -> Option<&'a Sandbox> {
    let sandbox = state.sandboxes.get(container)?;
    match &sandbox.spec.mode {
        Mode::Container(other) => state.sandboxes.get(other),
        _ => Some(sandbox),
    }
}
