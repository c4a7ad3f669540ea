//! Gives the outside servers in flows the DNS names by which their clients have found them.

use std::collections::BTreeMap;

use engine_types::traffic::Flow;
use netstate::SeenFlows;

use crate::context::Context;
use crate::sandbox::resolver::ask_resolvers;
use crate::watching::{AppliedFilters, UnnamedFlow};

/// The most flows that wait for the resolvers. Further ones are recorded by address.
const MAX_UNNAMED: usize = 16_384;

/// Records flows, or leaves them to [`name_flows`] if a resolver may know their server's name.
pub(super) fn record_or_queue(context: &Context, filters: &AppliedFilters, seen: &SeenFlows) {
    let resolvers = context.state().resolvers.clone();
    let mut containers = BTreeMap::new();
    for (container, resolver) in &resolvers {
        containers.extend(resolver.endpoints.iter().map(|id| (*id, container)));
    }
    let watching = &mut *context.policies.watching();
    watching.recorder.lost_packets += seen.lost;
    for seen in &seen.flows {
        let Some(flow) = filters.name(seen) else {
            watching.recorder.lost_records += 1;
            continue;
        };
        if flow.key.to.is_outside
            && watching.unnamed.len() < MAX_UNNAMED
            && let Some(&container) = containers.get(&seen.endpoint)
        {
            let unnamed = UnnamedFlow {
                container: container.clone(),
                server: seen.peer,
                flow,
            };
            watching.last_serial += 1;
            watching.unnamed.insert(watching.last_serial, unnamed);
        } else {
            watching.record(flow);
        }
    }
}

/// Asks the resolvers about the queued flows, and records them. If the caller stops waiting, they
/// stay in the queue. The resolvers may hang, so the policy filters must not be locked.
pub(super) async fn name_flows(context: &Context) {
    let mut serials = BTreeMap::<_, Vec<u64>>::new();
    for (serial, unnamed) in &context.policies.watching().unnamed {
        let question = (unnamed.container.clone(), unnamed.server);
        serials.entry(question).or_default().push(*serial);
    }
    if serials.is_empty() {
        return;
    }
    let asked = serials.keys().cloned().collect();
    let mut answers = ask_resolvers(context, asked).await.into_iter();
    let mut watching = context.policies.watching();
    for serials in serials.values() {
        let names = answers.next().unwrap_or_default().names;
        for serial in serials {
            // Another caller may have recorded the flow meanwhile.
            if let Some(unnamed) = watching.unnamed.remove(serial) {
                for flow in with_names(unnamed.flow, &names) {
                    watching.record(flow);
                }
            }
        }
    }
}

/// Returns the flow with its server's name. Packets do not tell apart names with one address, so
/// each of them gets a flow with an equal share, rounded up.
fn with_names(mut flow: Flow, names: &[String]) -> Vec<Flow> {
    if names.is_empty() {
        return vec![flow];
    }
    let totals = &mut flow.totals;
    for total in [
        &mut totals.connections,
        &mut totals.answered,
        &mut totals.refused,
        &mut totals.sent_bytes,
        &mut totals.received_bytes,
    ] {
        *total = total.div_ceil(names.len() as u64);
    }
    let named = names.iter().map(|name| {
        let mut flow = flow.clone();
        flow.key.to.domain.clone_from(name);
        flow
    });
    named.collect()
}
