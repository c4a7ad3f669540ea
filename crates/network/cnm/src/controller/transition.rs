//! Changes a sandbox, with everything that follows from it. Each connect, disconnect, creation and removal is such a transition.
//!
//! ```text
//!   lock      the sandbox's networks against removal, and the rows of the affected on-demand ones
//!   state     replace the sandbox; new endpoints take their addresses
//!   plugins   create and join endpoints
//!   host      reserve ports, start the resolver, write files
//!   filters   declare the policy filters of the new endpoints
//!   kernel    apply the difference between the rows of both sandboxes in one batch
//!   store     write the new sandbox
//!   state     release what only the former sandbox had; tell resolvers and other hosts
//! ```
//! If a step fails, the former ones are undone.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engine_types::Result;
use netstate::{Ns, OwnerRows};

use super::flow_names::name_flows;
use super::gateway_bridge::ensure_gateway_bridge;
use super::peer_exchange::announce_endpoints;
use super::policy_filter::{collect, keep_filters, update_filters};
use super::row_locks::RowLocks;
use crate::context::Context;
use crate::desired::{
    ChangedServices, Rows, changed_peer_rows, difference, ended_connections, sandbox_rows,
};
use crate::model::{GATEWAY_BRIDGE, Sandbox};
use crate::plugin;
use crate::sandbox::endpoint::settle_gateway_endpoint;
use crate::sandbox::files::write_files;
use crate::sandbox::legacy_links::update_links;
use crate::sandbox::ports::{publish, reserve_again, update_port_relay};
use crate::sandbox::resolver::{start_resolver, tell_resolvers, update_resolver};
use crate::service::ingress::{end_connections_to, update_ingress};
use crate::state::State;

pub(super) struct TransitionScope<'a> {
    pub container: &'a str,
    /// Networks whose endpoints change.
    pub networks: Vec<String>,
    /// Continue after errors and return them at the end: for removals.
    pub force: bool,
}

/// Replaces the sandbox of a container, whose lock the caller holds. `change` gets the present sandbox and returns the next; if it
/// fails, it must not have allocated anything.
pub(super) async fn transition(
    context: &Context,
    mut scope: TransitionScope<'_>,
    change: impl FnOnce(&mut State, Option<Sandbox>) -> Result<Option<Sandbox>>,
) -> Result<()> {
    // The routing mesh reaches a task at the endpoint with its default route, which can change with any of its networks.
    let ingress = ingress_network_of(&context.state(), scope.container);
    let ingress = ingress.filter(|id| !scope.networks.contains(id));
    scope.networks.extend(ingress);
    let touched = touched_networks(&context.state(), &scope);
    let _unchanging = context.network_locks.shared(touched.clone()).await;
    let mut locks = RowLocks::new(context, &scope.networks, &Vec::from_iter(touched)).await;
    let (before, old_rows) = {
        let mut state = context.state();
        let before = state.sandboxes.get(scope.container).cloned();
        let old_rows = rows(&state, before.as_ref());
        let mut after = change(&mut state, before.clone())?;
        if let Some(next) = &mut after
            && let Err(error) = settle_gateway_endpoint(&mut state, next)
        {
            state.release_difference(after.as_ref(), before.as_ref());
            return Err(error);
        }
        if let Some(next) = &mut after {
            let had = before.as_ref().map_or(0, |sandbox| sandbox.endpoints.len());
            if !next.active && next.endpoints.len() > had {
                next.spec.routed_flows = state.routed_flows_of_new_task(next);
            }
        }
        state.set_sandbox(scope.container, after);
        (before, old_rows)
    };
    let mut applied = apply(context, &scope, &mut locks, before.as_ref(), old_rows).await;
    if applied.is_ok() || scope.force {
        applied = applied.and(context.store_sandbox(scope.container));
    }
    if applied.is_err() && !scope.force {
        roll_back(context, &scope, &mut locks, before).await;
        return applied;
    }
    finish(context, &scope, &mut locks, before.as_ref()).await;
    applied
}

async fn apply(
    context: &Context,
    scope: &TransitionScope<'_>,
    locks: &mut RowLocks<'_>,
    before: Option<&Sandbox>,
    old_rows: Rows,
) -> Result<()> {
    let container = scope.container;
    let joins_plugin = plugin::has_new_endpoints(&context.state(), container, before);
    if joins_plugin {
        locks
            .released(boxed::future(join_plugins(context, container, before)))
            .await?;
    }
    prepare_host(context, container).await?;
    // The policy filters come before the links, so that no packet passes unfiltered.
    if context.state().sandboxes.contains_key(container) {
        let networks = touched_networks(&context.state(), scope);
        update_filters(context, &networks, None).await?;
    }
    let (changes, services) = {
        let mut state = context.state();
        let after = state.sandboxes.get(container);
        let mut changes = difference(old_rows, rows(&state, after));
        let networks = &scope.networks;
        changes.extend(changed_peer_rows(&state, networks, before, after));
        let mut services = ChangedServices::find(&mut state, networks);
        changes.extend(services.take_rows());
        (changes, services)
    };
    let mut applied = set_rows(context, changes, scope.force).await;
    if applied.is_err() && !scope.force {
        services.revert(&mut context.state());
        return applied;
    }
    let new_ports = services.commit(&mut context.state());
    update_ingress(context, &scope.networks, new_ports).await;
    let gateway = plugin::change_gateway(context, container, before);
    applied = applied.and(locks.released(boxed::future(gateway)).await);
    applied.and(update_port_relay(context, container).await)
}

/// Lets plugins create and join their new endpoints. After their answers, the sandbox may need
/// `docker_gwbridge` for its default route, or no longer need it.
async fn join_plugins(context: &Context, container: &str, before: Option<&Sandbox>) -> Result<()> {
    plugin::join_new(context, container, before).await?;
    let needs_bridge = plugin::needs_gateway_bridge(&context.state(), container);
    if needs_bridge {
        ensure_gateway_bridge(context).await?;
    }
    let mut state = context.state();
    if let Some(mut sandbox) = state.sandboxes.get(container).cloned() {
        settle_gateway_endpoint(&mut state, &mut sandbox)?;
        state.set_sandbox(container, Some(sandbox));
    }
    Ok(())
}

/// With `force`, rows of other owners are applied even if those of one cannot be.
async fn set_rows(context: &Context, changes: Vec<OwnerRows>, force: bool) -> Result<()> {
    let all = context.set_rows(changes.clone()).await;
    if all.is_ok() || !force {
        return all;
    }
    let mut result = Ok(());
    for change in changes {
        if let Err(error) = context.set_rows(vec![change]).await {
            result = Err(error);
        }
    }
    result
}

/// Reserves host ports, starts the resolver and writes the files that the sandbox needs.
async fn prepare_host(context: &Context, container: &str) -> Result<()> {
    let sandbox = context.state().sandboxes.get(container).cloned();
    let Some(sandbox) = sandbox else {
        return Ok(());
    };
    let mappings = publish(context, &sandbox, &sandbox.mappings).await?;
    let needs_resolver = {
        let mut state = context.state();
        if let Some(sandbox) = state.sandboxes.get_mut(container) {
            sandbox.mappings = mappings;
        }
        state.mark_filters(container);
        state.needs_resolver(&sandbox)
    };
    if needs_resolver {
        start_resolver(context, container).await?;
    }
    let has_name_rules = context.state().name_rules(&sandbox).is_some();
    if has_name_rules {
        // A new endpoint needs the addresses that the container has looked up before its link.
        update_resolver(context, container);
        tell_resolvers(context).await;
    }
    write_files(context, &sandbox)
}

/// Releases what only the former sandbox had, and updates what depends on the sandbox.
async fn finish(
    context: &Context,
    scope: &TransitionScope<'_>,
    locks: &mut RowLocks<'_>,
    before: Option<&Sandbox>,
) {
    let container = scope.container;
    let (after, ended) = {
        let state = context.state();
        let after = state.sandboxes.get(container).cloned();
        let ended = ended_connections(&state, before, after.as_ref());
        (after, ended)
    };
    let after = after.as_ref();
    // This comes first, while no other sandbox can have the addresses and ports yet.
    if !ended.is_empty()
        && let Err(error) = context.kernel.delete_conntrack(Ns::Host, ended).await
    {
        tracing::debug!(container, %error, "cannot delete conntrack entries of a previous address or port");
    }
    for network in &scope.networks {
        let on = |sandbox: Option<&Sandbox>| sandbox?.endpoint_on(network).cloned();
        if let (Some(gone), None) = (on(before), on(after)) {
            let gone: Vec<IpAddr> = gone.ips().collect();
            end_connections_to(context, network, &gone).await;
        }
    }
    if after.is_none() {
        let filters = context.policies.lock_filters().await;
        if !filters.networks.is_empty() {
            collect(context, &filters).await;
        }
    }
    settle_filters(context, scope).await;
    if after.is_none() {
        // The sandbox's last flows get their DNS names from its resolver, which ends below.
        name_flows(context).await;
    }
    let leave = plugin::leave_removed(context, before, after, false);
    let leave = plugin::call_or_postpone(context, before, after, leave);
    locks.released(boxed::future(leave)).await;
    {
        let mut state = context.state();
        state.release_difference(before, after);
        if after.is_none() {
            state.resolvers.remove(container);
        }
        for network in &scope.networks {
            state.refresh_zone(network);
        }
    }
    update_resolver(context, container);
    tell_resolvers(context).await;
    announce_endpoints(context, container, before);
    context.self_managed_changed.notify_one();
    let release = plugin::release_difference(context, before, after);
    let release = plugin::call_or_postpone(context, before, after, release);
    locks.released(boxed::future(release)).await;
    update_links(context, container).await;
}

async fn roll_back(
    context: &Context,
    scope: &TransitionScope<'_>,
    locks: &mut RowLocks<'_>,
    before: Option<Sandbox>,
) {
    let container = scope.container;
    let (failed, changes, services) = {
        let mut state = context.state();
        let failed = state.sandboxes.get(container).cloned();
        let failed_rows = rows(&state, failed.as_ref());
        state.set_sandbox(container, before.clone());
        let needs_resolver = before.as_ref().is_some_and(|s| state.needs_resolver(s));
        if !needs_resolver {
            state.resolvers.remove(container);
        }
        let before = before.as_ref();
        let mut changes = difference(failed_rows, rows(&state, before));
        let networks = &scope.networks;
        changes.extend(changed_peer_rows(&state, networks, failed.as_ref(), before));
        let mut services = ChangedServices::find(&mut state, networks);
        changes.extend(services.take_rows());
        (failed, changes, services)
    };
    scope
        .networks
        .iter()
        .for_each(|network| context.state().refresh_zone(network));
    update_resolver(context, container);
    tell_resolvers(context).await;
    // The failed sandbox is in the store if a plugin was asked.
    if let Err(error) = context.store_sandbox(container) {
        tracing::warn!(container, %error, "cannot store a sandbox again after a failed change");
    }
    // If the kernel has refused the rows, this changes nothing. If a later step has failed, it removes them.
    if let Err(error) = context.set_rows(changes).await {
        tracing::error!(container, %error, "cannot undo a failed change of a sandbox in the kernel");
    }
    settle_filters(context, scope).await;
    let new_ports = services.commit(&mut context.state());
    update_ingress(context, &scope.networks, new_ports).await;
    let undo = async {
        if let Err(error) = plugin::change_gateway(context, container, failed.as_ref()).await {
            tracing::warn!(container, %error, "cannot restore the previous default route at its plugin");
        }
        plugin::leave_removed(context, failed.as_ref(), before.as_ref(), true).await;
    };
    locks.released(boxed::future(undo)).await;
    context
        .state()
        .release_difference(failed.as_ref(), before.as_ref());
    context.self_managed_changed.notify_one();
    if let Err(error) = update_port_relay(context, container).await {
        tracing::warn!(container, %error, "the port relay still serves ports of a failed change");
    }
    if let Some(sandbox) = &before {
        // Ports that were about to move have lost their sockets.
        reserve_again(context, sandbox).await;
        if let Err(error) = write_files(context, sandbox) {
            tracing::warn!(container, %error, "cannot restore the files of a container");
        }
    }
}

/// Removes the policy filters of the links that are gone.
async fn settle_filters(context: &Context, scope: &TransitionScope<'_>) {
    let networks = touched_networks(&context.state(), scope);
    keep_filters(context, &networks, Some(scope.container)).await;
}

fn rows(state: &State, sandbox: Option<&Sandbox>) -> Rows {
    let rows = sandbox.map(|sandbox| sandbox_rows(state, sandbox));
    rows.unwrap_or_default()
}

/// Networks on which the sandbox has an endpoint before or after the change, or may have one.
fn touched_networks(state: &State, scope: &TransitionScope<'_>) -> BTreeSet<String> {
    let sandbox = state.sandboxes.get(scope.container).into_iter();
    let present = sandbox.flat_map(|s| &s.endpoints).map(|e| &e.network);
    let bridge = state.resolve(GATEWAY_BRIDGE).ok().map(|n| &n.id);
    let all = present.chain(&scope.networks).chain(bridge);
    all.cloned().collect()
}

fn ingress_network_of(state: &State, container: &str) -> Option<String> {
    let endpoints = state.sandboxes.get(container)?.endpoints.iter();
    let mut networks = endpoints.filter_map(|endpoint| state.network(&endpoint.network).ok());
    networks.find(|n| n.ingress).map(|n| n.id.clone())
}
