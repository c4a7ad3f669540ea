//! Endpoints of network plugins. During a change of a sandbox, the plugin is called in this order:
//!
//! ```text
//!   CreateEndpoint, Join        before the rows of new endpoints, which follow from the answers
//!   Revoke, Leave               before a removal, while the interface is still in the sandbox
//!   Revoke, Program             after the rows, if another endpoint gives the default route now
//!   DeleteEndpoint              after the rows of removed endpoints are gone and the interface is back on the host
//! ```

use std::net::IpAddr;
use std::sync::Arc;

use engine_types::{Error, Result};

use super::addresses::release_addresses;
use super::lookup::network_plugin;
use crate::context::Context;
use crate::driver::Gateway;
use crate::model::{Endpoint, Network, Sandbox, interface_options};
use crate::plugin_interface::{Answer, Assigned, NetworkPlugin};
use crate::state::State;
use crate::store::SANDBOXES;

/// Whether the sandbox has an endpoint of a plugin that it did not have `before`.
pub(crate) fn has_new_endpoints(state: &State, container: &str, before: Option<&Sandbox>) -> bool {
    !plugin_difference(state, state.sandboxes.get(container), before).is_empty()
}

/// Creates and joins the endpoints of plugins that the sandbox did not have `before`.
pub(crate) async fn join_new(
    context: &Context,
    container: &str,
    before: Option<&Sandbox>,
) -> Result<()> {
    let (sandbox, new) = {
        let state = context.state();
        let sandbox = state.sandboxes.get(container).cloned();
        let new = plugin_difference(&state, sandbox.as_ref(), before);
        (sandbox, new)
    };
    let Some(sandbox) = sandbox else {
        return Ok(());
    };
    // After a crash from here on, the next run knows which endpoints it may have to take back.
    context.store_sandbox(container)?;
    for (endpoint, network) in new {
        if let Some(plugin) = network_plugin(context, &network).await? {
            join(context, &sandbox, &network, endpoint, plugin).await?;
        }
    }
    Ok(())
}

async fn join(
    context: &Context,
    sandbox: &Sandbox,
    network: &Network,
    mut endpoint: Endpoint,
    plugin: Arc<dyn NetworkPlugin>,
) -> Result<()> {
    let container = &sandbox.spec.container_id;
    let mut spec = sandbox.spec.clone();
    if network.internal {
        // Some plugins publish the ports that they get here.
        spec.ports.clear();
        spec.exposed.clear();
        spec.dns.clear();
    }
    let assigned = plugin.create_endpoint(&endpoint, &spec).await?;
    let accepted = accept_assigned(&mut context.state(), container, &mut endpoint, assigned);
    let netns = sandbox.ns().map(|ns| context.kernel.netns_path(&ns));
    let answer = match (accepted, netns) {
        (Err(error), _) => Err(error),
        (Ok(()), None) => Err(Error::system("the sandbox has no namespace of its own")),
        (Ok(()), Some(path)) => plugin.join(&endpoint, &path, &sandbox.spec).await,
    };
    match answer {
        Ok(answer) => {
            accept_answer(&mut context.state(), container, &mut endpoint, answer);
            Ok(())
        }
        Err(error) => {
            warn_of(plugin.delete_endpoint(&endpoint).await, &endpoint);
            Err(error)
        }
    }
}

/// Whether an endpoint of a plugin needs `docker_gwbridge` for its default route.
pub(crate) fn needs_gateway_bridge(state: &State, container: &str) -> bool {
    let sandbox = state.sandboxes.get(container).into_iter();
    let mut endpoints = sandbox.flat_map(|sandbox| &sandbox.endpoints);
    endpoints.any(|endpoint| {
        let network = state.network(&endpoint.network);
        network.is_ok_and(|n| {
            state.has_driver_plugin(n)
                && state.endpoint_gateway(n, endpoint) == Gateway::GatewayBridge
        })
    })
}

/// Tells plugins if another endpoint gives the sandbox its default route now. The plugin of that endpoint publishes the ports.
pub(crate) async fn change_gateway(
    context: &Context,
    container: &str,
    before: Option<&Sandbox>,
) -> Result<()> {
    let (sandbox, old, new) = {
        let state = context.state();
        let sandbox = state.sandboxes.get(container).cloned();
        let old = before.and_then(|s| plugin_gateway(&state, s));
        let new = sandbox.as_ref().and_then(|s| plugin_gateway(&state, s));
        (sandbox, old, new)
    };
    if old.as_ref().map(|(e, _)| &e.id) == new.as_ref().map(|(e, _)| &e.id) {
        return Ok(());
    }
    if let Some((endpoint, network)) = old
        && !has_left(&endpoint)
    {
        let revoked = match network_plugin(context, &network).await {
            Ok(Some(plugin)) => plugin.revoke(&endpoint).await,
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = revoked {
            tracing::warn!(container, network = %network.name, %error, "cannot tell the plugin that its endpoint no longer gives the default route");
        }
    }
    if let (Some((endpoint, network)), Some(sandbox)) = (new, sandbox)
        && let Some(plugin) = network_plugin(context, &network).await?
    {
        let ports = plugin.program(&endpoint, &sandbox.spec).await?;
        let mut state = context.state();
        if let Some(endpoint) = find_endpoint(&mut state, container, &endpoint.id)
            && let Some(joined) = &mut endpoint.joined
        {
            joined.ports = ports;
        }
    }
    Ok(())
}

/// Tells plugins that a sandbox is about to leave these networks. Some then look for the interface in the sandbox, or send a last
/// packet through it. The daemon's start does not wait for that.
pub(crate) async fn announce_leave(context: &Context, container: &str, networks: &[String]) {
    if context.postponed.lock().is_some() {
        return;
    }
    let (mut leaving, gateway) = {
        let state = context.state();
        let sandbox = state.sandboxes.get(container);
        let gateway = sandbox.and_then(|sandbox| plugin_gateway(&state, sandbox));
        (plugin_difference(&state, sandbox, None), gateway)
    };
    leaving.retain(|(endpoint, network)| networks.contains(&network.id) && !has_left(endpoint));
    for (endpoint, network) in leaving {
        let Ok(Some(plugin)) = network_plugin(context, &network).await else {
            continue;
        };
        if gateway
            .as_ref()
            .is_some_and(|(own, _)| own.id == endpoint.id)
        {
            warn_of(plugin.revoke(&endpoint).await, &endpoint);
        }
        warn_of(plugin.leave(&endpoint).await, &endpoint);
        if let Some(own) = find_endpoint(&mut context.state(), container, &endpoint.id)
            && let Some(joined) = &mut own.joined
        {
            joined.has_left = true;
        }
    }
}

fn has_left(endpoint: &Endpoint) -> bool {
    endpoint
        .joined
        .as_ref()
        .is_some_and(|joined| joined.has_left)
}

/// Tells plugins to remove the endpoints that `from` has and `to` has not. With `only_joined`, endpoints that have not joined
/// are left out: a failed join removes its endpoint itself.
pub(crate) async fn leave_removed(
    context: &Context,
    from: Option<&Sandbox>,
    to: Option<&Sandbox>,
    only_joined: bool,
) {
    let removed = plugin_difference(&context.state(), from, to);
    for (endpoint, network) in removed {
        if endpoint.joined.is_some() || !only_joined {
            leave(context, &endpoint, &network).await;
        }
    }
}

async fn leave(context: &Context, endpoint: &Endpoint, network: &Network) {
    match network_plugin(context, network).await {
        Ok(Some(plugin)) => forget(endpoint, plugin.as_ref()).await,
        Ok(None) => {}
        Err(error) => {
            tracing::warn!(endpoint = %endpoint.id, network = %network.name, %error, "cannot tell the plugin that an endpoint is gone");
        }
    }
}

async fn forget(endpoint: &Endpoint, plugin: &dyn NetworkPlugin) {
    if !has_left(endpoint) {
        warn_of(plugin.leave(endpoint).await, endpoint);
    }
    warn_of(plugin.delete_endpoint(endpoint).await, endpoint);
}

fn warn_of(removed: Result<()>, endpoint: &Endpoint) {
    if let Err(error) = removed {
        tracing::warn!(endpoint = %endpoint.id, %error, "the plugin cannot remove an endpoint");
    }
}

/// After a restart, removes endpoints whose creation the former daemon did not finish.
pub(crate) fn remove_unfinished(context: &Arc<Context>) {
    let unfinished: Vec<_> = {
        let mut state = context.state();
        let sandboxes = state.sandboxes.values();
        let all = sandboxes.flat_map(|s| plugin_difference(&state, Some(s), None));
        let unfinished: Vec<_> = all.filter(|(e, _)| e.joined.is_none()).collect();
        for (container, sandbox) in &mut state.sandboxes {
            let is_unfinished = |id: &str| unfinished.iter().any(|(e, _)| e.id == id);
            let before = sandbox.endpoints.len();
            sandbox.endpoints.retain(|e| !is_unfinished(&e.id));
            if sandbox.endpoints.len() < before
                && let Err(error) = context.store.set(SANDBOXES, container, Some(&*sandbox))
            {
                tracing::warn!(container, %error, "cannot store a sandbox");
            }
        }
        for (endpoint, network) in &unfinished {
            state.release(&network.id, endpoint.addresses());
        }
        unfinished
    };
    for (endpoint, network) in unfinished {
        let context = context.clone();
        boxed::spawn(async move {
            leave(&context, &endpoint, &network).await;
            if network.has_ipam_plugin() {
                let addresses: Vec<_> = endpoint.ips().collect();
                release_addresses(&context, &network, &addresses).await;
            }
        });
    }
}

/// Endpoints on plugins' networks that `of` has and `except` has not.
fn plugin_difference(
    state: &State,
    of: Option<&Sandbox>,
    except: Option<&Sandbox>,
) -> Vec<(Endpoint, Network)> {
    let kept = |id: &str| except.is_some_and(|s| s.endpoints.iter().any(|e| e.id == id));
    let endpoints = of.into_iter().flat_map(|sandbox| &sandbox.endpoints);
    endpoints
        .filter(|e| !kept(&e.id))
        .filter_map(|e| Some((e.clone(), state.network(&e.network).ok()?.clone())))
        .filter(|(_, network)| state.has_driver_plugin(network))
        .collect()
}

/// The endpoint that gives the default route, if it is on a plugin's network.
fn plugin_gateway(state: &State, sandbox: &Sandbox) -> Option<(Endpoint, Network)> {
    let gateway = state.gateway_of(sandbox, false);
    let (endpoint, network) = gateway.or_else(|| state.gateway_of(sandbox, true))?;
    let has_driver_plugin = state.has_driver_plugin(network);
    has_driver_plugin.then(|| (endpoint.clone(), network.clone()))
}

/// Adds the addresses that a plugin assigned. It must not change those that the endpoint has.
fn accept_assigned(
    state: &mut State,
    container: &str,
    endpoint: &mut Endpoint,
    assigned: Assigned,
) -> Result<()> {
    let changed = |what: &str, has: String, gets: String| {
        Err(Error::forbidden(format!(
            "driver modified interface {what}: endpoint interface {what} present ({has}). Cannot be modified with ({gets})."
        )))
    };
    for (own, assigned) in [
        (&mut endpoint.ipv4, assigned.ipv4),
        (&mut endpoint.ipv6, assigned.ipv6),
    ] {
        match (&own, assigned) {
            (Some(has), Some(gets)) => {
                return changed("address", has.to_string(), gets.to_string());
            }
            (None, Some(gets)) => {
                check_address(state, &endpoint.network, gets.addr())?;
                *own = Some(gets);
            }
            (_, None) => {}
        }
    }
    match (endpoint.known_mac(), assigned.mac) {
        (Some(has), Some(gets)) => {
            return changed("MAC address", has.to_string(), gets.to_string());
        }
        (None, Some(gets)) => endpoint.mac = gets,
        (_, None) => {}
    }
    replace_endpoint(state, container, endpoint);
    Ok(())
}

/// Checks an address that a plugin assigned without one of our pools.
fn check_address(state: &State, network: &str, ip: IpAddr) -> Result<()> {
    let mut others = state.endpoints_on(network);
    let why = match ip {
        _ if ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() => {
            "it is unspecified, loopback or multicast"
        }
        _ if others.any(|(_, e)| e.has(&ip)) => "another endpoint of the network has it",
        _ => return Ok(()),
    };
    Err(Error::system(format!(
        "plugin gave the address {ip}: {why}"
    )))
}

fn accept_answer(state: &mut State, container: &str, endpoint: &mut Endpoint, answer: Answer) {
    let has_chosen_name = interface_options::interface_name(&endpoint.settings).is_some();
    let sandbox = state.sandboxes.get(container);
    if answer.joined.link.is_none() {
        endpoint.ifname.clear();
    } else if let Some(sandbox) = sandbox.filter(|_| !has_chosen_name && !answer.prefix.is_empty())
    {
        let others = sandbox.endpoints.iter().filter(|e| e.id != endpoint.id);
        let others = others.map(|e| e.ifname.as_str());
        let attached = sandbox.spec.interfaces.iter().map(|i| i.name.as_str());
        let used: Vec<&str> = others.chain(attached).collect();
        let mut names = (0..=used.len()).map(|i| format!("{}{i}", answer.prefix));
        if let Some(name) = names.find(|name| !used.contains(&name.as_str())) {
            endpoint.ifname = name;
        }
    }
    let mut joined = answer.joined;
    if endpoint.ipv6.is_none() {
        // Some plugins name the gateways of the whole LAN.
        joined.gateways.retain(IpAddr::is_ipv4);
    }
    endpoint.joined = Some(joined);
    replace_endpoint(state, container, endpoint);
}

fn replace_endpoint(state: &mut State, container: &str, endpoint: &Endpoint) {
    if let Some(own) = find_endpoint(state, container, &endpoint.id) {
        *own = endpoint.clone();
    }
}

fn find_endpoint<'a>(state: &'a mut State, container: &str, id: &str) -> Option<&'a mut Endpoint> {
    let sandbox = state.sandboxes.get_mut(container)?;
    sandbox.endpoints.iter_mut().find(|e| e.id == id)
}
