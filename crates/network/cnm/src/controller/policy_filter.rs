//! Keeps the kernel's policy filters in step with endpoints and policies, and reads what they have
//! counted.
//!
//! A network without a policy has no policy filters, unless flows are being recorded.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::Result;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::context::Context;
use crate::desired::{difference, endpoint_owner, network_filters};
use crate::model::Filtering;
use crate::sandbox::resolver::tell_resolvers;
use crate::state::State;
use crate::watching::{Applied, AppliedFilters};

const TICK: Duration = Duration::from_secs(1);
/// Policy filters and identities stay this long after a network's last policy, whose task may just
/// be being replaced.
const LINGER: Duration = Duration::from_secs(60);

/// Brings the filters of these networks up to date. A new endpoint's filter has to come before its
/// link.
///
/// A removed endpoint keeps its filter while its link may still exist. Once the links are gone, the
/// caller passes the endpoint's container as `settled`.
pub(super) async fn update_filters<'a>(
    context: &Context,
    networks: impl IntoIterator<Item = &'a String>,
    settled: Option<&str>,
) -> Result<()> {
    let mut filters = context.policies.lock_filters().await;
    let mut result = Ok(());
    for network in networks {
        result = result.and(update(context, &mut filters, network, settled).await);
    }
    result
}

/// [`update_filters`] for callers that cannot fail. It is tried again every second.
pub(super) async fn keep_filters<'a>(
    context: &Context,
    networks: impl IntoIterator<Item = &'a String>,
    settled: Option<&str>,
) {
    if let Err(error) = update_filters(context, networks, settled).await {
        tracing::error!(%error, "policies are out of date in the kernel: trying again");
    }
}

/// Returns what a network's filters should do now.
fn wanted(
    state: &State,
    id: &str,
    needed: &mut Option<Instant>,
    is_watched: bool,
) -> Option<Filtering> {
    let network = state
        .network(id)
        .ok()
        .filter(|network| state.filtered_ns(network).is_some())?;
    let filtering = state.needed_filtering(network);
    if filtering.is_some() {
        *needed = Some(Instant::now());
    }
    let lingers = needed.is_some_and(|needed| needed.elapsed() < LINGER);
    let filtering = filtering
        .or(lingers.then_some(Filtering::Audit))
        .or(is_watched.then_some(Filtering::Watch));
    if state.is_in_use(id) { filtering } else { None }
}

async fn update(
    context: &Context,
    filters: &mut AppliedFilters,
    id: &str,
    settled: Option<&str>,
) -> Result<()> {
    let nothing = Applied::default();
    let is_watched = context.policies.is_watched();
    let former = filters.networks.get(id).unwrap_or(&nothing);
    let mut needed = former.needed;
    let (filtering, next) = {
        let state = context.state();
        let filtering = wanted(&state, id, &mut needed, is_watched);
        if filtering.is_none() && !filters.networks.contains_key(id) {
            return Ok(());
        }
        let network = state.network(id).ok().zip(filtering);
        let next = network.map(|(network, filtering)| {
            network_filters(&state, network, filtering, &former.filters.known)
        });
        let mut next = next.unwrap_or_default();
        let is_leaving = |(container, endpoint): (&str, &str)| {
            let present = state
                .sandboxes
                .get(container)
                .and_then(|sandbox| sandbox.endpoint_on(id));
            settled != Some(container) && present.is_none_or(|present| present.id != endpoint)
        };
        let leaving = former
            .filters
            .rows
            .iter()
            .filter(|(owner, _)| endpoint_owner(owner).is_some_and(is_leaving));
        let leaving: Vec<_> = leaving
            .map(|(owner, rows)| (owner.clone(), rows.clone()))
            .collect();
        if !leaving.is_empty() {
            // Keep the rules of an endpoint that is leaving: without them, its last packets would
            // be reported as dropped.
            for (owner, rows) in former
                .filters
                .rows
                .iter()
                .filter(|(owner, _)| owner.starts_with("guard/rules/"))
            {
                next.rows
                    .entry(owner.clone())
                    .or_insert_with(|| rows.clone());
            }
        }
        next.rows.extend(leaving);
        (filtering, next)
    };
    let changes = difference(former.filters.rows.clone(), next.rows.clone());
    if next.rows.is_empty() {
        // The kernel's counters go with the last filter.
        collect(context, filters).await;
    }
    context.policies.needed.notify_one();
    let result = context.set_rows(changes).await;
    let applied = filters.networks.entry(id.to_owned()).or_default();
    let is_protected = needed.is_some();
    applied.needed = needed;
    applied.is_stale = result.is_err();
    match result {
        Ok(()) => {}
        Err(error) if is_protected => return Err(error.context("cannot enforce the policies")),
        Err(error) => {
            tracing::warn!(network = id, %error, "cannot record flows");
            context.policies.watching().period = None;
            return Ok(());
        }
    }
    let former = std::mem::replace(&mut applied.filters, next);
    let departed = former
        .known
        .into_iter()
        .filter(|(id, _)| !applied.filters.known.contains_key(id));
    filters.departed[0].extend(departed);
    if applied.filters.rows.is_empty() {
        filters.networks.remove(id);
    }
    set_filtering(context, id, filtering);
    Ok(())
}

/// Notes what the filters of a network do, and announces the identities that follow from it.
fn set_filtering(context: &Context, id: &str, filtering: Option<Filtering>) {
    let mut state = context.state();
    let former = match filtering {
        Some(filtering) => state.filtering.insert(id.to_owned(), filtering),
        None => state.filtering.remove(id),
    };
    if former == filtering {
        return;
    }
    let Ok(network) = state.network(id) else {
        return;
    };
    context.local_endpoints.send_if_modified(|all| {
        if !all.networks.contains_key(id) {
            return false;
        }
        let announced = Arc::make_mut(all)
            .networks
            .entry(id.to_owned())
            .or_default();
        for (sandbox, endpoint) in state.endpoints_on(id) {
            if let Some(announced) = announced.get_mut(&endpoint.id) {
                announced.identity = state.announced_identity(sandbox, network);
            }
        }
        true
    });
}

/// Records what the filters have counted.
pub(super) async fn collect(context: &Context, filters: &AppliedFilters) {
    match context.kernel.take_flows().await {
        Ok(seen) => {
            let recorder = &mut context.policies.watching().recorder;
            recorder.lost_packets += seen.lost;
            for flow in &seen.flows {
                match filters.name(flow) {
                    Some(flow) => recorder.add(flow),
                    None => recorder.lost_records += 1,
                }
            }
        }
        Err(error) => tracing::warn!(%error, "cannot read flows"),
    }
}

/// Reads flows, ends what has expired and repeats what has failed, until the context is dropped.
/// Sleeps while there are no filters.
pub(super) async fn follow_filters(context: Weak<Context>, needed: Arc<Notify>) {
    let mut is_idle = true;
    loop {
        if is_idle {
            needed.notified().await;
        }
        tokio::time::sleep(TICK).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let is_watched = context.policies.is_watched();
        let outdated: BTreeSet<String> = {
            let mut filters = context.policies.lock_filters().await;
            collect(&context, &filters).await;
            filters.departed = [Default::default(), std::mem::take(&mut filters.departed[0])];
            is_idle = filters.networks.is_empty() && !is_watched;
            let state = context.state();
            let networks = filters.networks.iter_mut().filter_map(|(id, applied)| {
                let wanted = wanted(&state, id, &mut applied.needed, is_watched);
                (applied.is_stale || wanted != state.filtering.get(id).copied()).then(|| id.clone())
            });
            networks.collect()
        };
        keep_filters(&context, &outdated, None).await;
        if is_watched {
            // The resolvers' answer has the failed lookups.
            tell_resolvers(&context).await;
        }
    }
}
