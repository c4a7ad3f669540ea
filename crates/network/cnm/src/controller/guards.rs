//! Keeps the kernel's guards in step with endpoints and policies, and reads what they have counted.
//!
//! A network without a policy has no guards, unless flows are being recorded.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::Result;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::context::Context;
use crate::desired::{difference, endpoint_owner, network_guards};
use crate::locks::lock;
use crate::model::Guarding;
use crate::sandbox::resolver::tell_resolvers;
use crate::state::State;
use crate::watching::{Applied, Guards};

const TICK: Duration = Duration::from_secs(1);
/// Guards and identities stay this long after a network's last policy, whose task may just be being replaced.
const LINGER: Duration = Duration::from_secs(60);
/// All flows are recorded this long after somebody has asked for them.
const WATCH: Duration = Duration::from_secs(15 * 60);

pub(super) fn is_watched(context: &Context) -> bool {
    let period = lock(&context.watching).period;
    period.is_some_and(|(_, asked)| context.config.flows || asked.elapsed() < WATCH)
}

/// Brings the guards of these networks up to date. A new endpoint's guard has to come before its link.
///
/// The guard of an endpoint that is gone stays as long as its link may: until its container is named as `settled`.
pub(super) async fn update_guards<'a>(
    context: &Context,
    networks: impl IntoIterator<Item = &'a String>,
    settled: Option<&str>,
) -> Result<()> {
    let mut guards = context.guards.lock().await;
    let mut result = Ok(());
    for network in networks {
        result = result.and(update(context, &mut guards, network, settled).await);
    }
    result
}

/// [`update_guards`] for callers that cannot fail. It is tried again every second.
pub(super) async fn keep_guards<'a>(
    context: &Context,
    networks: impl IntoIterator<Item = &'a String>,
    settled: Option<&str>,
) {
    if let Err(error) = update_guards(context, networks, settled).await {
        tracing::error!(%error, "policies are out of date in the kernel: trying again");
    }
}

/// Returns what a network's guards should do now.
fn wanted(
    state: &State,
    id: &str,
    needed: &mut Option<Instant>,
    is_watched: bool,
) -> Option<Guarding> {
    let network = state
        .network(id)
        .ok()
        .filter(|network| state.guarded_ns(network).is_some())?;
    let guarding = state.needed_guarding(network);
    if guarding.is_some() {
        *needed = Some(Instant::now());
    }
    let lingers = needed.is_some_and(|needed| needed.elapsed() < LINGER);
    let guarding = guarding
        .or(lingers.then_some(Guarding::Audit))
        .or(is_watched.then_some(Guarding::Watch));
    guarding.filter(|_| state.is_in_use(id))
}

async fn update(
    context: &Context,
    guards: &mut Guards,
    id: &str,
    settled: Option<&str>,
) -> Result<()> {
    let (nothing, is_watched) = (Applied::default(), is_watched(context));
    let former = guards.networks.get(id).unwrap_or(&nothing);
    let mut needed = former.needed;
    let (guarding, next) = {
        let state = context.state();
        let guarding = wanted(&state, id, &mut needed, is_watched);
        if guarding.is_none() && !guards.networks.contains_key(id) {
            return Ok(());
        }
        let network = state.network(id).ok().zip(guarding);
        let next = network.map(|(network, guarding)| {
            network_guards(&state, network, guarding, &former.guards.known)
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
            .guards
            .rows
            .iter()
            .filter(|(owner, _)| endpoint_owner(owner).is_some_and(is_leaving));
        let leaving: Vec<_> = leaving
            .map(|(owner, rows)| (owner.clone(), rows.clone()))
            .collect();
        if !leaving.is_empty() {
            // So do its rules: without them, its last packets would be reported as dropped.
            for (owner, rows) in former
                .guards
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
        (guarding, next)
    };
    let changes = difference(former.guards.rows.clone(), next.rows.clone());
    if next.rows.is_empty() {
        // The kernel's counters go with the last guard.
        collect(context, guards).await;
    }
    context.guards_needed.notify_one();
    let result = context.set_rows(changes).await;
    let applied = guards.networks.entry(id.to_owned()).or_default();
    let is_protected = needed.is_some();
    (applied.needed, applied.is_stale) = (needed, result.is_err());
    match result {
        Ok(()) => {}
        Err(error) if is_protected => return Err(error.context("cannot enforce the policies")),
        Err(error) => {
            tracing::warn!(network = id, %error, "cannot record flows");
            lock(&context.watching).period = None;
            return Ok(());
        }
    }
    let former = std::mem::replace(&mut applied.guards, next);
    let departed = former
        .known
        .into_iter()
        .filter(|(id, _)| !applied.guards.known.contains_key(id));
    guards.departed[0].extend(departed);
    if applied.guards.rows.is_empty() {
        guards.networks.remove(id);
    }
    set_guarding(context, id, guarding);
    Ok(())
}

/// Notes what the guards of a network do, and announces the identities that follow from it.
fn set_guarding(context: &Context, id: &str, guarding: Option<Guarding>) {
    let mut state = context.state();
    let former = match guarding {
        Some(guarding) => state.guarding.insert(id.to_owned(), guarding),
        None => state.guarding.remove(id),
    };
    let (true, Ok(network)) = (former != guarding, state.network(id)) else {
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

/// Records what the guards have counted.
pub(super) async fn collect(context: &Context, guards: &Guards) {
    match context.kernel.take_flows().await {
        Ok(seen) => {
            let recorder = &mut lock(&context.watching).recorder;
            recorder.lost_packets += seen.lost;
            for flow in &seen.flows {
                match guards.name(flow) {
                    Some(flow) => recorder.add(flow),
                    None => recorder.lost_records += 1,
                }
            }
        }
        Err(error) => tracing::warn!(%error, "cannot read flows"),
    }
}

/// Reads flows, ends what has expired and repeats what has failed, until the context is dropped. Sleeps while there are no guards.
pub(super) async fn follow_guards(context: Weak<Context>, needed: Arc<Notify>) {
    let mut is_idle = true;
    loop {
        if is_idle {
            needed.notified().await;
        }
        tokio::time::sleep(TICK).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let is_watched = is_watched(&context);
        let outdated: BTreeSet<String> = {
            let mut guards = context.guards.lock().await;
            collect(&context, &guards).await;
            guards.departed = [Default::default(), std::mem::take(&mut guards.departed[0])];
            is_idle = guards.networks.is_empty() && !is_watched;
            let state = context.state();
            let networks = guards.networks.iter_mut().filter_map(|(id, applied)| {
                let wanted = wanted(&state, id, &mut applied.needed, is_watched);
                (applied.is_stale || wanted != state.guarding.get(id).copied()).then(|| id.clone())
            });
            networks.collect()
        };
        keep_guards(&context, &outdated, None).await;
        if is_watched {
            // Their answer has the failed lookups.
            tell_resolvers(&context).await;
        }
    }
}
