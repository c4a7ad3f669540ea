//! Reports this host's flows, containers and paths to other hosts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engine_types::traffic::{Endpoint, Node, Path, Period, Traffic, Unrecorded};
use engine_types::{Error, Result};
use path_probe::Tunnels as _;
use peers::Protection;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::Controller;
use super::flow_names::name_flows;
use super::policy_filter::{collect, complete_filters};
use crate::context::Context;
use crate::model::{Knowledge, Role, Sandbox};
use crate::sandbox::resolver::tell_resolvers;
use crate::state::{State, party, policy_of};
use crate::watching::now;

/// The most hosts that paths are reported to.
const MAX_PATHS: usize = 32;
/// How long a report waits for the DNS names of the latest flows.
const NAMES_TIMEOUT: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_secs(10);

impl Controller {
    /// Returns the flows of a period. From now on, all flows are recorded for a while.
    pub async fn traffic(&self, period: Period) -> Result<Traffic> {
        let context = &self.0;
        // The filters have to be completed even if the caller gives up.
        let owned = context.clone();
        let watched = boxed::spawn(async move { watch(&owned).await });
        let since = watched.await.map_err(Error::system)??;
        collect(context, &*context.policies.lock_filters().await).await;
        // Flows whose names come too late are in the next report.
        let _ = timeout(NAMES_TIMEOUT, name_flows(context)).await;
        let paths = self.paths();
        let state = context.state();
        let node = Node {
            name: state.hostname.clone(),
            address: state.host.vtep.map_or_default(|vtep| vtep.to_string()),
            recording_seconds: since.elapsed().as_secs(),
            counts_answers: true,
            paths,
        };
        let endpoints = state
            .sandboxes
            .values()
            .filter_map(|sandbox| endpoint(&state, sandbox))
            .collect();
        drop(state);
        let recorder = &context.policies.watching().recorder;
        Ok(Traffic {
            time: now(),
            nodes: vec![node],
            endpoints,
            flows: recorder.report(period, now()),
            lost_records: recorder.lost_records,
            lost_packets: recorder.lost_packets,
            ..Traffic::default()
        })
    }

    /// The round trips are those of the last measurement; the next one runs in the background.
    fn paths(&self) -> Vec<Path> {
        let vtep = self.0.state().host.vtep;
        let nodes = vtep.map_or_default(|vtep| self.nodes(vtep));
        let nodes: Vec<_> = nodes.into_iter().take(MAX_PATHS).collect();
        let round_trips = {
            let (times, measured) = &mut self.0.policies.watching().round_trips;
            if !nodes.is_empty()
                && measured.is_none_or(|measured| measured.elapsed() > PING_INTERVAL)
            {
                *measured = Some(Instant::now());
                boxed::spawn(measure(
                    self.0.clone(),
                    nodes.iter().map(|(node, _)| *node).collect(),
                ));
            }
            times.clone()
        };
        let state = self.0.state();
        let paths = nodes.into_iter().map(|(node, full)| {
            let mtu = state
                .path_mtus
                .get(&node)
                .map_or(full, |mtu| full.min(*mtu));
            let is_encrypted = |network: &&crate::model::Network| {
                state.host.vtep_ns.is_some()
                    || state
                        .tunnel_driver(network)
                        .is_some_and(|driver| driver.encrypting_devices(network).is_some())
            };
            let (encrypted, plain): (Vec<_>, Vec<_>) = state
                .networks_to(node)
                .filter(|network| state.is_in_use(&network.id))
                .partition(is_encrypted);
            Path {
                address: node.to_string(),
                round_trip_microseconds: round_trips.get(&node).map(|time| time.as_micros() as u64),
                mtu,
                is_narrow: mtu < full,
                is_encrypted: plain.is_empty() && !encrypted.is_empty(),
                plain_networks: plain.iter().map(|network| network.name.clone()).collect(),
            }
        });
        paths.collect()
    }
}

/// Has all flows recorded. Returns since when they are.
async fn watch(context: &Context) -> Result<Instant> {
    let was_watched = context.policies.extend_watch();
    if !was_watched {
        let networks: Vec<String> = context.state().networks.keys().cloned().collect();
        complete_filters(context, &networks).await;
        tell_resolvers(context).await;
        context.policies.needed.notify_one();
    }
    let period = context.policies.watching().period;
    period.map(|(since, _)| since).ok_or_else(|| {
        Error::system(
            "cannot record flows: the daemon's log says why the kernel refuses the eBPF programs",
        )
    })
}

async fn measure(context: Arc<Context>, nodes: Vec<IpAddr>) {
    let mut pings = JoinSet::new();
    let ns = context
        .state()
        .host
        .vtep_ns
        .clone()
        .unwrap_or(netstate::Ns::Host);
    for node in nodes {
        let context = context.clone();
        let ns = ns.clone();
        let ping = move || Some((node, explain::round_trip(node)?));
        pings.spawn(async move { context.run_in(&ns, ping).await.ok()? });
    }
    let times: BTreeMap<_, _> = pings.join_all().await.into_iter().flatten().collect();
    context.policies.watching().round_trips.0 = times;
}

/// `None` for a sandbox that has no flows.
fn endpoint(state: &State, sandbox: &Sandbox) -> Option<Endpoint> {
    if sandbox.is_ingress() || sandbox.spec.role == Role::Anchor {
        return None;
    }
    let networks = sandbox
        .endpoints
        .iter()
        .filter_map(|endpoint| state.network(&endpoint.network).ok());
    let networks: Vec<_> = networks
        .filter(|network| state.filtered_ns(network).is_some())
        .collect();
    let protection = networks
        .iter()
        .map(|network| policy_of(state, sandbox, network).protection())
        .max();
    let policy = match protection? {
        Protection::None => "",
        Protection::Audit => "audit",
        Protection::Enforce => "enforce",
    };
    let identity = state.identity(sandbox);
    Some(Endpoint {
        party: party(&identity),
        is_task: identity.is_task,
        networks: networks
            .iter()
            .filter(|network| !network.is_transit())
            .map(|network| network.name.clone())
            .collect(),
        policy: policy.into(),
        unrecorded: unrecorded(&sandbox.spec.role),
    })
}

fn unrecorded(role: &Role) -> Option<Unrecorded> {
    let Role::Borrowed { known, .. } = role else {
        return None;
    };
    let Knowledge::All {
        subnets, published, ..
    } = known
    else {
        return Some(Unrecorded::default());
    };
    Some(Unrecorded {
        ports: published.clone(),
        subnets: subnets.iter().map(ToString::to_string).collect(),
    })
}
