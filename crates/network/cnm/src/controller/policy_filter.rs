//! Keeps the kernel's policy filters in step with endpoints and policies, and reads what they have
//! counted.
//!
//! A network without a policy has no policy filters, unless flows are being recorded.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::Result;
use netstate::PolicyFilter;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::flow_names::{name_flows, record_or_queue};
use crate::context::Context;
use crate::model::Filtering;
use crate::sandbox::resolver::tell_resolvers;
use crate::state::State;
use crate::watching::AppliedFilters;

const TICK: Duration = Duration::from_secs(1);
/// Policy filters and identities stay this long after a network's last policy, whose task may just
/// be being replaced.
const LINGER: Duration = Duration::from_secs(60);
/// The most members that one update adds or removes only for the sake of flows. Other changes of the
/// network wait no longer than for these.
const MEMBERS_AT_ONCE: usize = 512;
/// A network is large if other hosts have more named endpoints on it.
const LARGE_NETWORK: usize = 1000;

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

/// Repeats [`keep_filters`] until these networks have all their members, or the kernel refuses some.
/// Other changes get their turn in between.
pub(super) async fn complete_filters(context: &Context, networks: &[String]) {
    for network in networks {
        loop {
            keep_filters(context, [network], None).await;
            let all = context.policies.lock_filters().await;
            let filters = all.networks.get(network).map(|applied| &applied.filters);
            if !filters.is_some_and(|filters| filters.is_behind() && filters.pending.is_empty()) {
                break;
            }
        }
    }
}

/// Declares or removes empty rules. While they exist, the kernel has the filters' maps, so the
/// container's resolver can fill in its addresses before the host's first filter.
pub(super) async fn hold_maps(context: &Context, container: &str, is_held: bool) {
    let owner = format!("guard/maps/{container}");
    let rules = PolicyFilter::Rules {
        id: policy::id(&[&owner]),
        subnets: BTreeMap::new(),
        groups: BTreeMap::new(),
    };
    let rows = if is_held {
        vec![rules.into()]
    } else {
        Vec::new()
    };
    if let Err(error) = context.set_rows(vec![(owner, rows)]).await {
        tracing::warn!(container, %error, "cannot create or release the maps of the policy filters");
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
    let filtering = state.cached_filtering(network);
    if filtering.is_some() {
        *needed = Some(Instant::now());
    } else if !state.filtering.contains_key(id) {
        // Filters that the kernel never took must not linger: they would keep all containers out.
        *needed = None;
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
    let is_watched = context.policies.is_watched();
    let mut needed = filters.networks.get(id).and_then(|applied| applied.needed);
    let (filtering, network) = {
        let mut state = context.state();
        let filtering = wanted(&state, id, &mut needed, is_watched);
        if filtering.is_none() && !filters.networks.contains_key(id) {
            return Ok(());
        }
        // Policies need all members at once. So does a daemon that starts with `--flows`: it finds
        // the kernel's maps by the filters in its first rows.
        let limit = if filtering > Some(Filtering::Watch) || context.config.flows {
            usize::MAX
        } else {
            MEMBERS_AT_ONCE
        };
        let changes = state.networks.take_filter_changes(id, filtering.is_some());
        let applied = filters.networks.entry(id.to_owned()).or_default();
        applied.needed = needed;
        applied.filters.mark(&state, id, filtering, changes);
        applied.filters.update(&state, id, settled, limit);
        (filtering, &mut applied.filters)
    };
    filters.departed[0].extend(network.take_departed());
    let changes = Vec::from_iter(network.pending.clone());
    let is_empty = network.is_empty();
    if is_empty && !changes.is_empty() {
        // The kernel's counters go with the last filter.
        collect(context, filters).await;
    }
    context.policies.needed.notify_one();
    let result = context.set_rows(changes).await;
    let is_protected = needed.is_some();
    match result {
        Ok(()) => {}
        Err(error) if is_protected => return Err(error.context("cannot enforce the policies")),
        Err(error) => {
            tracing::warn!(network = id, %error, "cannot record flows");
            context.policies.watching().period = None;
            return Ok(());
        }
    }
    if is_empty && filtering.is_none() {
        filters.networks.remove(id);
    } else if let Some(applied) = filters.networks.get_mut(id) {
        applied.filters.pending.clear();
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
    // Each host would get an identity for each task at once. Flows can do with the tasks' names.
    let remote = state.remote.get(id);
    let skips_tasks = former.is_none()
        && filtering == Some(Filtering::Watch)
        && remote.is_some_and(|remote| remote.names().len() > LARGE_NETWORK);
    context.local_endpoints.send_if_modified(|all| {
        if !all.networks.contains_key(id) {
            return false;
        }
        let announced = Arc::make_mut(all)
            .networks
            .entry(id.to_owned())
            .or_default();
        for (sandbox, endpoint) in state.endpoints_on(id) {
            if let Some(announced) = announced.get_mut(&endpoint.id)
                && !(skips_tasks && sandbox.active && endpoint.service.is_some())
            {
                announced.identity = state.announced_identity(sandbox, network);
            }
        }
        true
    });
}

/// Takes what the filters have counted. Flows to outside servers then wait for [`name_flows`].
pub(super) async fn collect(context: &Context, filters: &AppliedFilters) {
    if context.config.is_follower {
        return;
    }
    match context.kernel.take_flows().await {
        Ok(seen) => record_or_queue(context, filters, &seen),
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
        let outdated: Vec<String> = {
            let mut filters = context.policies.lock_filters().await;
            collect(&context, &filters).await;
            filters.departed = [Default::default(), std::mem::take(&mut filters.departed[0])];
            is_idle = filters.networks.is_empty() && !is_watched;
            let state = context.state();
            let networks = filters.networks.iter_mut().filter_map(|(id, applied)| {
                let wanted = wanted(&state, id, &mut applied.needed, is_watched);
                let is_stale = applied.filters.is_behind() || !applied.filters.pending.is_empty();
                (is_stale || wanted != state.filtering.get(id).copied()).then(|| id.clone())
            });
            networks.collect()
        };
        complete_filters(&context, &outdated).await;
        name_flows(&context).await;
        let has_name_rules = context
            .state()
            .resolvers
            .values()
            .any(|resolver| resolver.policy.is_some());
        if is_watched || has_name_rules {
            // The resolvers' answer has the failed lookups.
            tell_resolvers(&context).await;
        }
    }
}
