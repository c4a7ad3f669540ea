use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use engine_types::pontoon::{Encryption, Explanation, Tunnel};
use engine_types::{Error, Result};
use explain::{Container, Endpoint, Networks, Route, Target};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Controller;
use crate::desired::{decisions, route};
use crate::model::{Mode, Sandbox, Scope};
use crate::sandbox::resolver::ask_resolvers;
use crate::state::State;

impl Controller {
    /// Diagnoses connectivity from a container to another one, or to a name or address (`pontoon network explain`).
    pub async fn explain(
        &self,
        from: Container<'_>,
        to: Target<'_>,
        port: Option<explain::Port>,
    ) -> Result<Explanation> {
        explain::explain(self.0.kernel.as_ref(), self, from, to, port).await
    }

    /// Whether this lower-case name resolves on one of the container's networks.
    pub fn knows_name(&self, container: &str, name: &str) -> bool {
        let state = self.0.state();
        let Some(sandbox) = find_sandbox(&state, container) else {
            return false;
        };
        let endpoints = sandbox.endpoints.iter();
        let networks = endpoints.filter_map(|endpoint| state.networks.get(&endpoint.network));
        let zones = Vec::from_iter(networks.map(|entry| entry.zone.clone()));
        drop(state);
        zones.iter().any(|zone| zone.has_name(name))
    }

    /// Connects to a closed port of each other node's ingress sandbox (`pontoon doctor`).
    pub async fn try_tunnels(&self) -> Result<Vec<Tunnel>> {
        let answered = self.try_tunnels_to(|_| true).await?;
        Ok(answered
            .into_iter()
            .map(|(host, answers)| Tunnel {
                address: host.to_string(),
                answers,
            })
            .collect())
    }

    /// The same for the chosen hosts. Returns whether each has answered.
    pub async fn try_tunnels_to(
        &self,
        mut choose: impl FnMut(IpAddr) -> bool,
    ) -> Result<BTreeMap<IpAddr, bool>> {
        const DISCARD: u16 = 9;
        let Some(ingress) = super::paths::ingress(&self.0.state()) else {
            return Ok(BTreeMap::new());
        };
        let hosts: BTreeMap<_, _> = {
            let state = self.0.state();
            let network = state.all_networks().find(|network| network.ingress);
            let peers = network
                .and_then(|network| state.remote.get(&network.id))
                .into_iter();
            peers
                .flat_map(|remote| remote.peers.iter())
                .map(|(_, peer)| (peer.mac, peer.vtep))
                .collect()
        };
        let mut attempts = JoinSet::new();
        for (address, mac) in ingress.others {
            let Some(host) = hosts.get(&mac).copied().filter(|host| choose(*host)) else {
                continue;
            };
            let open = move || {
                if address.is_ipv4() {
                    TcpSocket::new_v4()
                } else {
                    TcpSocket::new_v6()
                }
            };
            let socket = netstate::run_in(self.0.kernel.as_ref(), &ingress.ns, open).await;
            let socket = socket.map_err(Error::system)?.map_err(Error::system)?;
            path_probe::mark_as_probe(&socket, address).map_err(Error::system)?;

            attempts.spawn(async move {
                let answer = timeout(Duration::from_millis(1500), socket.connect((address, DISCARD).into())).await;
                let answers = matches!(answer, Ok(Err(e)) if e.kind() == std::io::ErrorKind::ConnectionRefused);
                (host, answers)
            });
        }
        // A task that is starting or stopping may be among a node's endpoints, and not answer.
        let mut answered = BTreeMap::<IpAddr, bool>::new();
        for (host, answers) in attempts.join_all().await {
            *answered.entry(host).or_default() |= answers;
        }
        Ok(answered)
    }
}

#[async_trait]
impl Networks for Controller {
    fn is_dockers(&self, container: &str) -> bool {
        find_sandbox(&self.0.state(), container)
            .is_some_and(|sandbox| sandbox.spec.role.is_borrowed())
    }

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

    fn refuses_lookup(&self, container: &str, name: &str) -> bool {
        let state = self.0.state();
        let name = name.trim_end_matches('.').to_lowercase();
        find_sandbox(&state, container)
            .and_then(|sandbox| {
                state
                    .resolvers
                    .get(&sandbox.spec.container_id)?
                    .policy
                    .as_ref()
            })
            .is_some_and(|policy| policy.is_enforced && !policy.allows(&name))
    }

    async fn decisions(
        &self,
        container: &str,
        to: IpAddr,
        protocol: u8,
        port: u16,
    ) -> Vec<explain::Decision> {
        let asked = find_sandbox(&self.0.state(), container)
            .map(|sandbox| (sandbox.spec.container_id.clone(), to));
        let resolved = ask_resolvers(&self.0, Vec::from_iter(asked))
            .await
            .pop()
            .unwrap_or_default();
        let state = self.0.state();
        let source = find_sandbox(&state, container);
        source.map_or_default(|source| decisions(&state, source, to, &resolved, protocol, port))
    }

    fn is_anywhere(&self) -> bool {
        let swarm = self.0.control_plane(Scope::Swarm);
        swarm.is_some_and(|swarm| swarm.is_anywhere())
    }

    async fn tunnel_path(&self, host: IpAddr) -> Result<String> {
        let swarm = self.0.control_plane(Scope::Swarm);
        let none = || Error::unavailable("this host is in no swarm");
        swarm.ok_or_else(none)?.tunnel_path(host).await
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
