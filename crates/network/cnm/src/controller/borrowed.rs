//! The sandboxes of a host whose containers are Docker's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engine_types::{Error, Result};
use netstate::{HostInterface, Route, Row};
use policy::Labels;

use super::Controller;
use super::connect::ConnectRequest;
use super::transition::{TransitionScope, transition};
use crate::model::{ANCHOR_SANDBOX, Endpoint, Knowledge, Role, Sandbox, SandboxSpec, SearchOrder};
use crate::state::State;

/// A running container's names, labels and other networks, as Docker reports them.
#[derive(Clone, Debug, PartialEq)]
pub struct Description {
    pub name: String,
    /// `None` if they are known already.
    pub labels: Option<Labels>,
    /// DNS names by the network's id.
    pub names: BTreeMap<String, Vec<String>>,
    pub known: Knowledge,
    /// `None` keeps the present one.
    pub search_order: Option<SearchOrder>,
    pub is_unready: bool,
}

/// An endpoint's interface, which waits in the host's namespace until Docker takes it.
pub struct Handover {
    pub name_on_host: String,
    pub name_in_container: String,
    pub routes: Vec<Route>,
}

fn find_interface<'a>(interfaces: &'a [HostInterface], endpoint: &Endpoint) -> Option<&'a str> {
    let has_address = |interface: &&HostInterface| {
        interface
            .addresses
            .iter()
            .any(|own| endpoint.has(&own.prefix.addr()))
    };
    Some(&interfaces.iter().find(has_address)?.name)
}

/// Lists the routes that each endpoint would have on its own.
fn routes(state: &State, sandbox: &Sandbox) -> Result<Vec<Route>> {
    let mut routes = Vec::new();
    let Some(ns) = sandbox.ns() else {
        return Ok(routes);
    };
    for endpoint in &sandbox.endpoints {
        let network = state.network(&endpoint.network)?;
        for row in state.driver(network)?.endpoint_rows(network, endpoint, &ns) {
            if let Row::Route(route) = row {
                routes.push(route);
            }
        }
    }
    Ok(routes)
}

impl Controller {
    /// Passes the route for multicast to the next network, after a borrowed sandbox has left one.
    pub async fn pass_routes_on(&self, container: &str) -> Result<()> {
        let routes = {
            let state = self.0.state();
            routes(&state, state.sandbox(container)?)?
        };
        for route in routes {
            let ns = route.ns.clone();
            self.0
                .run_in(&ns, move || netstate::add_unmanaged_route(&route))
                .await?
                .map_err(Error::system)?;
        }
        Ok(())
    }

    /// Describes the interface of a borrowed sandbox on the network with this id.
    pub fn handover(&self, container: &str, network: &str) -> Result<Handover> {
        let state = self.0.state();
        let sandbox = state.sandbox(container)?;
        let own = sandbox
            .endpoint_on(network)
            .ok_or_else(|| Error::not_found("the container has left the network"))?;
        let (mut routes, others): (Vec<_>, Vec<_>) = routes(&state, sandbox)?
            .into_iter()
            .partition(|route| route.link == own.ifname);
        // Docker would fail on a second route for multicast.
        routes.retain(|route| others.iter().all(|other| other.dst != route.dst));
        Ok(Handover {
            name_on_host: own.veth_for_docker(),
            name_in_container: own.ifname.clone(),
            routes,
        })
    }

    /// Returns how much is known about each borrowed sandbox.
    pub fn borrowed(&self) -> BTreeMap<String, Knowledge> {
        let state = self.0.state();
        let known = state
            .sandboxes
            .iter()
            .filter_map(|(id, sandbox)| match &sandbox.spec.role {
                Role::Borrowed { known, .. } => Some((id.clone(), known.clone())),
                _ => None,
            });
        known.collect()
    }

    /// Lists the lower-case names on a network with their addresses, on all hosts.
    pub fn names_on(&self, network: &str) -> Vec<(String, IpAddr)> {
        let zone = self
            .0
            .state()
            .networks
            .get(network)
            .map(|entry| entry.zone.clone());
        Vec::from_iter(zone.unwrap_or_default().names())
    }

    /// Applies a container's policy, and publishes its names.
    pub async fn describe(&self, container: &str, mut description: Description) -> Result<()> {
        let context = &self.0;
        let _lock = context.lock_sandbox(container).await;
        let former = context.state().sandbox(container)?.clone();
        let mut sandbox = former.clone();
        sandbox.active = description.known != Knowledge::Refused;
        sandbox.spec.container_name = description.name;
        if let Some(labels) = description.labels {
            sandbox.spec.labels = labels;
        }
        let interfaces = self.interfaces_of(&former).await?;
        sandbox.spec.is_unready = description.is_unready;
        if let Role::Borrowed {
            known,
            search_order,
            ..
        } = &mut sandbox.spec.role
        {
            *known = description.known;
            if let Some(order) = description.search_order {
                *search_order = order;
            }
        }
        for endpoint in &mut sandbox.endpoints {
            if let Some(name) = find_interface(&interfaces, endpoint) {
                endpoint.ifname = name.into();
            }
            if let Some(names) = description.names.remove(&endpoint.network) {
                endpoint.names = names;
            }
        }
        if sandbox == former {
            return Ok(());
        }
        let networks = former.endpoints.into_iter().map(|e| e.network).collect();
        let scope = TransitionScope {
            container,
            networks,
            force: false,
        };
        transition(context, scope, |_, _| Ok(Some(sandbox))).await
    }

    pub(super) async fn interfaces_of(&self, sandbox: &Sandbox) -> Result<Vec<HostInterface>> {
        let Some(ns) = sandbox.ns() else {
            return Ok(Vec::new());
        };
        self.0
            .run_in(&ns, netstate::host_interfaces)
            .await?
            .map_err(Error::system)
    }

    /// Whether a borrowed sandbox lacks its interface on a network. Only Docker can give it a new one.
    pub async fn lacks_interface(&self, container: &str, network: &str) -> Result<bool> {
        let sandbox = self.0.state().sandbox(container)?.clone();
        let interfaces = self.interfaces_of(&sandbox).await?;
        Ok(sandbox
            .endpoint_on(network)
            .is_some_and(|endpoint| find_interface(&interfaces, endpoint).is_none()))
    }

    /// Has an [anchor](Role::Anchor) on these networks, and on no others. Continues after errors and returns the first.
    pub async fn set_anchors(&self, networks: BTreeSet<String>) -> Result<()> {
        let _lock = self.0.lock_sandbox(ANCHOR_SANDBOX).await;
        let is_unwanted = |id: &&String| {
            id.strip_prefix(ANCHOR_SANDBOX)
                .is_some_and(|network| !networks.contains(network))
        };
        let unwanted = Vec::from_iter(self.0.state().sandboxes.keys().filter(is_unwanted).cloned());
        let mut errors = Vec::new();
        for id in unwanted {
            errors.extend(self.sandbox_remove(&id).await);
        }
        for network in networks {
            errors.extend(self.add_anchor(network).await.err());
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    async fn add_anchor(&self, network: String) -> Result<()> {
        let id = format!("{ANCHOR_SANDBOX}{network}");
        if self.sandbox(&id).is_none() {
            let spec = SandboxSpec {
                container_id: id.clone(),
                role: Role::Anchor,
                ..SandboxSpec::default()
            };
            self.sandbox_create(spec).await?;
        }
        if self.endpoints(&id).is_empty() {
            self.connect(
                &id,
                ConnectRequest {
                    network,
                    ..ConnectRequest::default()
                },
            )
            .await?;
        }
        Ok(())
    }
}
