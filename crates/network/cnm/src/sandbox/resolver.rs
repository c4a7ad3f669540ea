//! The resolver of a sandbox at 127.0.0.11: what it answers from.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dns::{Cause, FailedLookup, Upstream};
use engine_types::traffic::{Flow, FlowKey, Party, Verdict};
use engine_types::{Error, Result};
use policy::{Peer, Rules};

use super::files::resolv_conf;
use crate::context::Context;
use crate::model::{Role, Sandbox, Scope};
use crate::resolv_conf::{Nameserver, RESOLVER, ResolvConf};
use crate::resolvers::{Names, Resolved, Resolver, Served};
use crate::state::{State, parse_links, party};
use crate::watching::totals;

const DNS: u16 = 53;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// How often the host's `resolv.conf` is read.
const HOST_FILE_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the sandbox's resolver, unless it runs already.
pub(crate) async fn start_resolver(context: &Context, container: &str) -> Result<()> {
    let resolver = context.state().resolvers.get(container).cloned();
    if resolver.is_some_and(|resolver| resolver.ports.is_some()) {
        return Ok(());
    }
    update_resolver(context, container);
    let failed = |error| {
        Error::system(format!(
            "cannot start the sandbox's resolver at {RESOLVER}: {error}"
        ))
    };
    let mut served = serve(context, Vec::new())
        .await
        .map_err(|error| failed(error.message))?;
    let started = served.started.remove(container).transpose();
    started.map(drop).map_err(failed)
}

/// Works out the settings of the sandbox's resolver, after a change of its networks or of the host's name servers. Changes of
/// names on these networks do not need this. The resolver gets them from [`tell_resolvers`].
pub(crate) fn update_resolver(context: &Context, container: &str) {
    let mut state = context.state();
    let former = state.resolvers.get(container);
    let sandbox = state.sandboxes.get(container);
    let sandbox = sandbox.filter(|sandbox| former.is_some() || state.needs_resolver(sandbox));
    let Some(mut resolver) = sandbox.and_then(|sandbox| settings(context, &state, sandbox)) else {
        return;
    };
    resolver.ports = former.and_then(|former| former.ports);
    if former.is_none_or(|former| **former != resolver) {
        state
            .resolvers
            .insert(container.to_owned(), Arc::new(resolver));
    }
}

/// Returns once all resolvers answer from the present zones and settings.
pub(crate) async fn tell_resolvers(context: &Context) -> dns::Stats {
    let served = serve(context, Vec::new()).await.inspect_err(|error| {
        tracing::error!(%error, "the containers' resolvers keep their previous names");
    });
    served.unwrap_or_default().stats
}

/// Asks the resolvers of these containers which lookups have returned these addresses. The result
/// is in the same order, or empty if the resolvers do not answer.
pub(crate) async fn ask_resolvers(
    context: &Context,
    asked: Vec<(String, IpAddr)>,
) -> Vec<Resolved> {
    let served = serve(context, asked).await.inspect_err(|error| {
        tracing::warn!(%error, "cannot read the containers' lookups");
    });
    served.unwrap_or_default().resolved
}

async fn serve(context: &Context, asked: Vec<(String, IpAddr)>) -> Result<Served> {
    let Some(resolvers) = context.resolvers.lock().await else {
        return Ok(Served::default());
    };
    let mut names = names(&context.state());
    names.asked = asked;
    let has_policies = names
        .resolvers
        .values()
        .any(|resolver| resolver.policy.is_some());
    if has_policies {
        names.resolved_map = context.kernel.resolved_map().await.map_err(Error::system)?;
    }
    let served = resolvers.serve(names).await?;
    let mut state = context.state();
    for (container, ports) in &served.started {
        if let (Some(resolver), Ok(ports)) = (state.resolvers.get_mut(container), ports) {
            Arc::make_mut(resolver).ports = Some(*ports);
        }
    }
    let mut watching = context.policies.watching();
    if watching.period.is_some() || has_policies {
        watching.recorder.lost_packets += served.failures.lost;
    }
    for (lookup, count) in &served.failures.lookups {
        if watching.period.is_some() || matches!(lookup.cause, Cause::Forbidden | Cause::Audited) {
            watching.recorder.add(failed_lookup(&state, lookup, *count));
        }
    }
    Ok(served)
}

fn failed_lookup(state: &State, lookup: &FailedLookup, count: u64) -> Flow {
    let from = match state.sandboxes.get(&lookup.sandbox) {
        Some(sandbox) => party(&state.identity(sandbox)),
        None => Party {
            container: engine_types::id::short(&lookup.sandbox).into(),
            ..Party::default()
        },
    };
    let no_rule = format!("no rule in {} of {}", policy::TO, from.name());
    let (verdict, reason) = match lookup.cause {
        Cause::NoAnswer => (Verdict::Failed, "no name server answered".into()),
        Cause::NoSuchName => (Verdict::Failed, "no such name".into()),
        Cause::Forbidden => (Verdict::Dropped, no_rule),
        Cause::Audited => (Verdict::Audited, no_rule),
    };
    let key = FlowKey {
        from,
        to: Party {
            address: lookup.name.clone(),
            is_outside: true,
            ..Party::default()
        },
        protocol: flows::LOOKUP.into(),
        verdict,
        reason,
        is_probe: lookup.is_probe,
        ..FlowKey::default()
    };
    Flow {
        key,
        totals: totals(count, 0, 0),
    }
}

fn names(state: &State) -> Names {
    let mut names = Names {
        resolvers: state.resolvers.clone(),
        ..Names::default()
    };
    for (id, _) in state.resolvers.values().flat_map(|r| &r.networks) {
        if !names.zones.contains_key(id)
            && let Some(entry) = state.networks.get(id)
        {
            names.zones.insert(id.clone(), entry.zone.clone());
        }
    }
    names
}

/// Updates all resolvers when the host's `resolv.conf` changes: a laptop joins another network, for example, or a VPN starts.
/// Ends when the context is dropped.
pub(crate) async fn follow_host_resolv_conf(context: Weak<Context>) {
    let read = || (ResolvConf::of_host(), ResolvConf::behind_stub());
    let mut known = read();
    loop {
        tokio::time::sleep(HOST_FILE_INTERVAL).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let conf = read();
        if conf.0.is_ok() && conf != known {
            tracing::info!("the host's resolv.conf has changed");
            known = conf;
            let containers: Vec<_> = context.state().resolvers.keys().cloned().collect();
            containers.iter().for_each(|c| update_resolver(&context, c));
            tell_resolvers(&context).await;
        }
    }
}

/// The zones and servers that a sandbox's resolver uses. Shared networks come first, then [`State::rank`] decides.
/// A borrowed sandbox has Docker's order.
fn settings(context: &Context, state: &State, sandbox: &Sandbox) -> Option<Resolver> {
    let conf = resolv_conf(state, sandbox, &context.resolvers.overrides).ok()?;
    let endpoints = sandbox.endpoints.iter().filter_map(|endpoint| {
        let entry = state.networks.get(&endpoint.network)?;
        let network = &entry.network;
        (state.has_names(network) && !network.ingress).then_some((endpoint, entry))
    });
    let mut endpoints: Vec<_> = endpoints.collect();
    let dockers_order = match &sandbox.spec.role {
        Role::Borrowed { search_order, .. } => search_order.as_slice(),
        _ => &[],
    };
    endpoints.sort_by_key(|(endpoint, entry)| {
        let earlier = dockers_order
            .iter()
            .take_while(|(network, _)| *network != endpoint.network);
        let is_local = entry.network.scope == Scope::Local;
        let rank = state.rank(&entry.network, endpoint);
        (earlier.count(), is_local, rank)
    });
    let networks = endpoints.into_iter().map(|(endpoint, _)| {
        let links = parse_links(endpoint.settings.links.as_deref());
        let links = links.map(|(target, alias)| (alias.to_lowercase(), target.to_lowercase()));
        (endpoint.network.clone(), links.collect())
    });
    // A sandbox without a default route must not reach the outside by way of the host's servers. Servers that the user named
    // are asked from the sandbox itself, and may be on its own networks.
    let may_ask = !conf.from_host || state.has_default_route(sandbox);
    let upstreams = conf.upstreams.iter().filter(|_| may_ask);
    let rules = state.name_rules(sandbox);
    let policy = rules.as_ref().map(|(rules, protection)| {
        let search = ResolvConf::parse(&conf.text).search;
        state.name_policy(sandbox, rules, *protection, &search)
    });
    // Under enforced rules about names, an outside server is asked from the host unless a rule
    // allows it. Such a rule would let the container ask the server for any name.
    let needs_host = |server: IpAddr| {
        let Some(((rules, _), policy)) = rules.as_ref().zip(policy.as_ref()) else {
            return false;
        };
        policy.is_enforced
            && state.has_default_route(sandbox)
            && policy.is_outside(server)
            && !is_on_bridge(state, server)
            && !allows_queries(rules, server)
    };
    let obeys_own_routes = conf.from_host && sandbox.spec.lookups_obey_own_routes();
    // A policy would drop the queries that the container could not send itself.
    let is_asked_inside = |server: &Nameserver| {
        obeys_own_routes
            && !sandbox.spec.has_policy()
            && server.ip.is_ipv4()
            && !server.ip.is_loopback()
    };
    let from_host =
        |server: &Nameserver| (conf.from_host && !is_asked_inside(server)) || needs_host(server.ip);
    let mut servers = Vec::from_iter(upstreams.cloned());
    if obeys_own_routes && !servers.is_empty() {
        // Through a VPN, the container can only reach the servers behind systemd-resolved.
        let mut behind = ResolvConf::behind_stub().map_or_default(|(conf, _)| conf.nameservers);
        behind.retain(|server| is_asked_inside(server) && !servers.contains(server));
        servers.extend(behind);
    }
    let upstreams = servers.iter().map(|server| Upstream {
        addr: SocketAddr::new(server.ip, DNS),
        interface: server.interface,
        from_host: from_host(server),
    });
    let default_route_source = [false, true]
        .into_iter()
        .find_map(|v6| Some(state.gateway_of(sandbox, v6)?.0.address(v6)?.addr()));
    let dockers = Upstream {
        addr: (RESOLVER, DNS).into(),
        interface: None,
        from_host: false,
    };
    let role = &sandbox.spec.role;
    Some(Resolver {
        netns: context.lasting_netns_path(&sandbox.ns()?),
        is_before_docker: role.is_borrowed(),
        ports: None,
        networks: networks.collect(),
        dockers_names: dockers_order.iter().cloned().collect(),
        upstreams: match role {
            Role::Own => upstreams.collect(),
            Role::Borrowed { .. } => vec![dockers],
            Role::Anchor | Role::Host | Role::HostSide => Vec::new(),
        },
        default_route_source: default_route_source.filter(|_| obeys_own_routes),
        project: sandbox.spec.project(),
        project_names: sandbox.spec.project_names(),
        timeout: conf.timeout,
        ndots_set: conf.ndots_set && role.is_own(),
        endpoints: sandbox
            .endpoints
            .iter()
            .map(|endpoint| policy::id(&[&endpoint.id]))
            .collect(),
        policy,
    })
}

/// Whether the address is for a container of a bridge network. The host reaches it, even if the
/// sandbox is isolated from it.
fn is_on_bridge(state: &State, address: IpAddr) -> bool {
    state
        .networks
        .values()
        .filter(|entry| entry.network.driver == "bridge")
        .flat_map(|entry| &entry.network.pools)
        .any(|pool| pool.subnet.contains(&address) && pool.gateway != Some(address))
}

/// Whether outgoing rules allow queries to a name server outside the sandbox's networks.
fn allows_queries(rules: &Rules, address: IpAddr) -> bool {
    let server = Peer {
        address,
        identity: None,
        is_outside: true,
    };
    rules.decide(server, UDP, DNS).is_some() && rules.decide(server, TCP, DNS).is_some()
}
