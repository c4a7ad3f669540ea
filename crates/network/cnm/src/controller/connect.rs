//! Connects containers to networks and disconnects them.

use std::net::IpAddr;

use engine_types::network::EndpointSettings;
use engine_types::reference::is_exact;
use engine_types::{Error, ErrorKind, Result};
use peers::ServiceBinding;
use serde::{Deserialize, Serialize};

use super::Controller;
use super::control_plane::add_shared;
use super::gateway_bridge::{ensure_gateway_bridge, ensure_gateway_bridge_has_ipv6};
use super::host_networks::check_exposable;
use super::transition::{TransitionScope, transition};
use crate::context::Context;
use crate::control_plane::ControlPlane;
use crate::driver::Gateway;
use crate::endpoint_settings::{fail_if_any, faults, static_addresses, with_addresses};
use crate::locks::NetworkHold;
use crate::model::{GATEWAY_BRIDGE, HOST_SANDBOX, Network, Sandbox, Scope, is_predefined};
use crate::network::inspect;
use crate::plugin;
use crate::sandbox::announce::announce_endpoint;
use crate::sandbox::endpoint::{check_join, check_not_connected, new_endpoint};
use crate::state::State;

/// Connects a container to a network.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectRequest {
    /// Name, id, or unique beginning of an id.
    pub network: String,
    pub settings: EndpointSettings,
    /// The control plane has allocated the address already, which is in the settings: for tasks of a swarm.
    pub preallocated: bool,
    pub service: Option<ServiceBinding>,
    /// The fixed addresses of containers that may start later. The endpoint gets one only if no other is free.
    #[serde(skip)]
    pub spared: Vec<IpAddr>,
}

impl Controller {
    /// Returns the id of the network that the container has joined.
    pub async fn connect(&self, container_id: &str, mut request: ConnectRequest) -> Result<String> {
        let context = &self.0;
        let _lock = context.lock_sandbox(container_id).await;
        context.state().sandbox(container_id)?;
        let (network, hold) = find_or_attach(context, container_id, &mut request).await?;
        let attached = hold.is_some();
        let joined = join(context, container_id, &network, request, attached).await;
        drop(hold);
        match &joined {
            Ok(()) => {
                announce_endpoint(context, container_id, &network);
                let events = &context.events;
                events.emit("connect", &network, Some(container_id));
            }
            Err(_) if attached => detach(context, &network, container_id).await,
            Err(_) => {}
        }
        joined.map(|()| network.id)
    }

    /// Checks endpoint settings before the container runs, as far as this host knows the network.
    pub fn check_settings(&self, network: &str, settings: &EndpointSettings) -> Result<()> {
        let is_alone = self.0.control_planes().is_empty();
        let state = self.0.state();
        let known = state.resolve(network).ok();
        // The beginning of an id may be the name of a network that only a control plane knows.
        let known = known.filter(|n| is_alone || is_exact(network, &n.id, &n.name));
        let known = known.filter(|n| !state.is_shared(n) && !n.config_only);
        let name = known.map_or(network, |n| &n.name);
        let mut faults = faults(known, name, settings);
        if is_predefined(name) && settings.aliases.as_ref().is_some_and(|a| !a.is_empty()) {
            faults.push(
                "network-scoped alias is supported only for containers in user defined networks"
                    .into(),
            );
        }
        fail_if_any(&faults)
    }

    /// With `force`, continues after errors and returns the last.
    pub async fn disconnect(&self, container_id: &str, network: &str, force: bool) -> Result<()> {
        let context = &self.0;
        let _lock = context.lock_sandbox(container_id).await;
        let (network, endpoint) = {
            let state = context.state();
            let network = state.resolve(network)?.clone();
            let sandbox = state.sandbox(container_id)?;
            let endpoint = sandbox.endpoint_on(&network.id).filter(|e| !e.is_gateway);
            let not_connected = || {
                Error::system(format!(
                    "container {} is not connected to network {}",
                    sandbox.spec.name(),
                    network.name
                ))
            };
            (network.clone(), endpoint.ok_or_else(not_connected)?.clone())
        };
        if network.driver == "host" {
            return Err(Error::invalid(
                "cannot disconnect container from host network - container was created in host network mode",
            ));
        }
        let networks = [network.id.clone()];
        boxed::future(plugin::announce_leave(context, container_id, &networks)).await;
        let leave = |down: Vec<String>| {
            let id = network.id.clone();
            let scope = TransitionScope {
                container: container_id,
                networks: vec![id.clone()],
                force,
            };
            transition(context, scope, move |state, _| {
                let mut sandbox = state.sandbox(container_id)?.clone();
                sandbox.endpoints.retain(|e| e.network != id);
                for endpoint in &mut sandbox.endpoints {
                    endpoint.is_down = down.contains(&endpoint.ifname);
                }
                Ok(Some(sandbox))
            })
        };
        // The default route cannot move to a link that the container has set down. It must leave all the same.
        let down = self.links_down(container_id).await;
        let had_link_down = !down.is_empty();
        // A forced change is not rolled back, so it gets no second try.
        let mut left = leave(if force { down } else { Vec::new() }).await;
        if left.is_err() && !force {
            // A link may have been healed or set down since the first look.
            let down = self.links_down(container_id).await;
            if had_link_down || !down.is_empty() {
                left = leave(down).await;
            }
        }
        if left.is_ok() || force {
            if endpoint.attached {
                detach(context, &network, container_id).await;
            }
            let events = &context.events;
            events.emit("disconnect", &network, Some(container_id));
        }
        left
    }

    /// Returns the names of the endpoints' interfaces that are down.
    async fn links_down(&self, container_id: &str) -> Vec<String> {
        let Ok(sandbox) = self.0.state().sandbox(container_id).cloned() else {
            return Vec::new();
        };
        let links = self.interfaces_of(&sandbox).await.unwrap_or_default();
        let is_down = |name: &String| links.iter().any(|link| link.name == *name && !link.is_up);
        let names = sandbox
            .endpoints
            .into_iter()
            .map(|endpoint| endpoint.ifname);
        names.filter(is_down).collect()
    }
}

/// Finds the network of a request. For a shared network, asks its control plane to allocate addresses, which are added to the
/// request, and returns a hold on it.
async fn find_or_attach(
    context: &Context,
    container: &str,
    request: &mut ConnectRequest,
) -> Result<(Network, Option<NetworkHold>)> {
    let known = context.state().resolve(&request.network).cloned();
    if request.preallocated {
        return Ok((known?, None));
    }
    // Errors of the control plane repeat the name that the user gave.
    let mut target = request.network.clone();
    let all_planes = context.control_planes();
    let mut by_prefix = None;
    let planes = match known {
        // The beginning of an id may be the name of a network that only a control plane knows.
        Ok(network) if !all_planes.is_empty() && !is_exact(&target, &network.id, &network.name) => {
            by_prefix = Some(network.id);
            all_planes
        }
        Ok(network) => match context.control_plane_of(&network) {
            Some(plane) => {
                check_not_connected(&context.state(), container, &network)?;
                if network.name != target {
                    target = network.id;
                }
                vec![(network.scope, plane)]
            }
            None if network.scope == Scope::Swarm => {
                return Err(Error::unavailable(format!(
                    "network {} belongs to a swarm and this node is not part of one",
                    network.name
                )));
            }
            None if context.state().is_managed(&network) => {
                return Err(Error::unavailable(format!(
                    "network {} is shared with other hosts, and this daemon was started without their --cluster-store or --mesh",
                    network.name
                )));
            }
            None => return Ok((network, None)),
        },
        Err(error) if all_planes.is_empty() => return Err(error),
        Err(_) => all_planes,
    };
    let wanted = match &request.settings.ipam_config {
        Some(config) => static_addresses(config)?,
        None => Vec::new(),
    };
    let wanted: Vec<_> = wanted.iter().map(|ip| ip.to_string()).collect();
    let mut last_error = Error::not_found(format!("network {target} not found"));
    for (scope, plane) in planes {
        match plane.attach(&target, container, wanted.clone()).await {
            Ok((network, allocated)) => {
                let id = network.id.clone();
                if !allocated.is_empty() {
                    request.settings.ipam_config = Some(with_addresses(allocated));
                }
                let added = add_shared(context, network, scope).await;
                let known =
                    added.and_then(|hold| Ok((context.state().network(&id)?.clone(), Some(hold))));
                if known.is_err() {
                    detach_from(plane.as_ref(), &id, container).await;
                }
                return known;
            }
            Err(error) if error.kind == ErrorKind::NotFound => last_error = error,
            Err(error) => return Err(error),
        }
    }
    // The control planes know no such name, but it may be the beginning of an id.
    let found = inspect::find(context, &target, "").await;
    let id = match found {
        Ok(found) => Some(found.id),
        // A worker does not list the shared networks that none of its containers uses.
        Err(error) if error.kind == ErrorKind::NotFound => by_prefix,
        Err(error) => return Err(error),
    };
    let Some(id) = id.filter(|id| *id != target) else {
        return Err(last_error);
    };
    request.network = id;
    Box::pin(find_or_attach(context, container, request)).await
}

async fn join(
    context: &Context,
    container: &str,
    network: &Network,
    request: ConnectRequest,
    attached: bool,
) -> Result<()> {
    let gateway = context.state().gateway(network);
    let is_own = context.state().sandbox(container)?.spec.role.is_own();
    if gateway == Gateway::GatewayBridge && is_own {
        ensure_gateway_bridge(context).await?;
        if network.ingress && network.enable_ipv6 {
            ensure_gateway_bridge_has_ipv6(context).await?;
        }
    }
    if container == HOST_SANDBOX {
        check_exposable(context, network)?;
    }
    let mut networks = vec![network.id.clone()];
    let bridge = context
        .state()
        .resolve(GATEWAY_BRIDGE)
        .map(|n| n.id.clone());
    networks.extend(bridge);
    let scope = TransitionScope {
        container,
        networks,
        force: false,
    };
    let check = |state: &State, sandbox: &Sandbox, settings: &EndpointSettings| {
        check_join(state, sandbox, network)?;
        match state.is_managed(network) {
            true => Ok(()),
            false => fail_if_any(&faults(Some(network), &network.name, settings)),
        }
    };
    {
        // Before any address is requested, and again under the network's lock.
        let state = context.state();
        check(&state, state.sandbox(container)?, &request.settings)?;
    }
    let given = plugin::request_addresses(context, network, container, &request.settings).await?;
    let joined = transition(context, scope, |state, _| {
        let mut sandbox = state.sandbox(container)?.clone();
        check(state, &sandbox, &request.settings)?;
        let mut endpoint = new_endpoint(
            state,
            &sandbox,
            network,
            request.settings,
            given.as_ref(),
            &request.spared,
        )?;
        endpoint.service = request.service;
        endpoint.attached = attached;
        sandbox.endpoints.push(endpoint);
        Ok(Some(sandbox))
    });
    let joined = joined.await;
    if let (Err(_), Some(given)) = (&joined, &given) {
        plugin::release_addresses(context, network, &given.addresses).await;
    }
    joined
}

/// Tells the control plane that the container's addresses are free again.
pub(super) async fn detach(context: &Context, network: &Network, container: &str) {
    if let Some(plane) = context.control_plane(network.scope) {
        detach_from(plane.as_ref(), &network.id, container).await;
    }
}

async fn detach_from(plane: &dyn ControlPlane, network: &str, container: &str) {
    if let Err(error) = plane.detach(network, container).await {
        tracing::warn!(network, container, %error, "cannot tell the control plane that a container has left its network");
    }
}
