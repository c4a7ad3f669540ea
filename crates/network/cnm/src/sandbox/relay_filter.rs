//! Decides when relayed IPv6 clients are led through the host's forward rules, and when its IPv4 rules judge them instead.
//!
//! The way through those rules needs IPv6 forwarding. So it is set up only after the host has had a forward rule for IPv6.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::{ConntrackLookup, HostFilters, Ns, RELAY_PROBES};

use super::input_gate::{bridge_rows, can_probe};
use crate::context::Context;
use crate::desired::{Rows, difference};
use crate::ports::has_ipv6;
use crate::state::State;
use crate::userland_proxy::{PortRelay, RelayFilter, RelayedPort};

const INTERVAL: Duration = Duration::from_secs(1);
/// Rows that the kernel has refused are tried again after so many intervals.
const RETRY_EVERY: u32 = 30;
const FORWARDING: &str = "net/ipv6/conf/all/forwarding";
const PREFIX: &str = "WARNING: IPv6 clients";

type PortsByOwner<'a> = BTreeMap<String, Vec<&'a RelayedPort>>;

/// Updates the filter, and then the relay's ports. Call this with [`Context::relayed_ports`] locked.
pub(super) async fn filter_and_serve(
    context: &Context,
    relay: &dyn PortRelay,
    served: &BTreeMap<String, BTreeSet<RelayedPort>>,
) -> Result<()> {
    let filtered = update_filter(context, served).await;
    let seen = context.relay_filter.lock().seen.clone();
    let (input, forward) = needs_ipv4_rules(context, &seen);
    let ports = served.values().flatten().map(|port| RelayedPort {
        is_filtered: filtered.contains(port),
        must_pass_ipv4_input_rules: input && is_judged_as_ipv4(port),
        must_pass_ipv4_forward_rules: forward && is_judged_as_ipv4(port),
        ..port.clone()
    });
    relay.serve(ports.collect()).await
}

/// Whether the IPv4 input rules, and the forward rules, have to judge IPv6 clients.
fn needs_ipv4_rules(context: &Context, seen: &HostFilters) -> (bool, bool) {
    let firewall = &context.config.firewall;
    let input = seen.input.lacks_ipv6_rules() && firewall.host_policy && can_probe(context);
    (input, firewall.ipv4 && !seen.lacking_ipv6.is_empty())
}

fn is_judged_as_ipv4(port: &RelayedPort) -> bool {
    is_open_to_ipv6(port) && port.to.is_ipv4()
}

/// Returns the ports whose clients are led through the forward rules.
async fn update_filter<'a>(
    context: &Context,
    served: &'a BTreeMap<String, BTreeSet<RelayedPort>>,
) -> BTreeSet<&'a RelayedPort> {
    let ports = Vec::from_iter(served.values().flatten().filter(|p| is_open_to_ipv6(p)));
    let mut seen = HostFilters::default();
    if !ports.is_empty() {
        // Rules that cannot be read may drop anything.
        let unknown = HostFilters {
            filters_ipv6: true,
            ..HostFilters::default()
        };
        seen = context.kernel.host_filters().await.unwrap_or(unknown);
    }
    let mut warnings = Vec::new();
    let mut errors = Vec::new();
    let mut wanted = Rows::new();
    let mut filtered = PortsByOwner::new();
    let has_had_ipv6_rules = seen.filters_ipv6 || context.relay_filter.lock().has_had_ipv6_rules;
    if !ports.is_empty()
        && (has_had_ipv6_rules || !seen.lacking_ipv6.is_empty())
        && context.run_in(&Ns::Host, has_ipv6).await.unwrap_or(true)
    {
        let outcome = if can_probe(context) {
            "count as unknown clients from 240.6.0.0/16 for"
        } else if context.config.firewall.ipv4 {
            "are refused, because this host cannot let them pass"
        } else {
            "reach published ports past"
        };
        warnings.extend(seen.lacking_ipv6.iter().map(|place| {
            format!(
                "{PREFIX} {outcome} the IPv4 rules of the firewall's {place}. To decide by their own addresses, add the same rules for IPv6."
            )
        }));
        if has_had_ipv6_rules {
            match check_support(context).await {
                Ok(()) => (wanted, filtered) = rows(&context.state(), &ports),
                Err(error) if seen.filters_ipv6 => errors.push(error),
                // The rules are gone, so no client escapes them.
                Err(_) => {}
            }
        }
    }
    if !wanted.is_empty() {
        warnings.extend(seen.closing_ipv6.iter().map(|place| {
            format!(
                "{PREFIX} may not reach published ports, because the firewall's {place} drops their first packets by default. \
                 To let them in, accept ip6 daddr {RELAY_PROBES} there."
            )
        }));
    }
    let (input, forward) = needs_ipv4_rules(context, &seen);
    if input {
        warnings.push(format!(
            "{PREFIX} count as unknown clients from 240.6.0.0/16 for the firewall's IPv4 input rules. To decide by their own addresses, add the same rules for IPv6."
        ));
    }
    if (input || forward) && can_probe(context) {
        let judged = Vec::from_iter(ports.iter().copied().filter(|port| is_judged_as_ipv4(port)));
        let rows = bridge_rows(context, |driver, host| {
            driver.stranger_probe_rows(&judged, host)
        });
        wanted.insert("relay-probes".into(), rows);
    }
    let mut applied = std::mem::take(&mut context.relay_filter.lock().rows);
    for (owner, rows) in difference(applied.clone(), wanted) {
        match context.set_rows(vec![(owner.clone(), rows.clone())]).await {
            Ok(()) if rows.is_empty() => drop(applied.remove(&owner)),
            Ok(()) => drop(applied.insert(owner, rows)),
            Err(error) => {
                filtered.remove(&owner);
                errors.push(error);
            }
        }
    }
    warnings.extend(errors.iter().map(|error| {
        format!(
            "{PREFIX} of published ports do not pass the firewall's forward rules: {error}. Restrict them with input rules."
        )
    }));
    let mut filter = context.relay_filter.lock();
    for new in warnings.iter().filter(|w| !filter.warnings.contains(w)) {
        tracing::warn!("{}", new.trim_start_matches("WARNING: "));
    }
    *filter = RelayFilter {
        seen,
        has_had_ipv6_rules,
        rows: applied,
        has_failed: !errors.is_empty(),
        warnings,
    };
    filtered.into_values().flatten().collect()
}

fn is_open_to_ipv6(port: &RelayedPort) -> bool {
    port.at.is_ipv6() && !port.at.ip().is_loopback()
}

async fn check_support(context: &Context) -> Result<()> {
    let host = context.state().host.clone();
    if !host.firewall.ipv6 {
        return Err(Error::system("the daemon runs with --ip6tables=false"));
    }
    if host.unsupported.payload_writes || host.unsupported.dup[1] {
        return Err(Error::system("this kernel lacks features of nftables"));
    }
    let lookup = context
        .run_in(&Ns::Host, ConntrackLookup::check_support)
        .await?;
    if lookup.is_err() {
        return Err(Error::system(
            "this kernel lacks the module nf_conntrack_netlink",
        ));
    }
    // With the second flag, nothing would keep the host from becoming an IPv6 router.
    let may_enable = host.firewall.forward && !host.firewall.forward_no_drop;
    let forwards = || netstate::read_sysctl(FORWARDING).is_ok_and(|value| value == "1");
    if !may_enable && !context.run_in(&Ns::Host, forwards).await? {
        return Err(Error::system(
            "IPv6 forwarding is off, and stays so with --ip-forward=false or --ip-forward-no-drop",
        ));
    }
    Ok(())
}

fn rows<'a>(state: &State, ports: &[&'a RelayedPort]) -> (Rows, PortsByOwner<'a>) {
    let mut owners = Rows::new();
    let mut covered = PortsByOwner::new();
    for network in state.all_networks() {
        let Some(driver) = state.driver(network).ok().and_then(|d| d.ports()) else {
            continue;
        };
        let own = ports.iter().copied();
        let own = Vec::from_iter(own.filter(|port| network.pool_of(&port.to.ip()).is_some()));
        if !own.is_empty() {
            let rows = driver.relay_filter_rows(network, &own, &state.host);
            let owner = format!("relay-filter/{}", network.id);
            owners.insert(owner.clone(), rows);
            covered.insert(owner, own);
        }
    }
    (owners, covered)
}

/// Updates the filter when the host's rules change. Ends when the context is dropped.
pub(crate) async fn follow_forward_filters(context: Weak<Context>) {
    for round in (0..RETRY_EVERY).cycle() {
        tokio::time::sleep(INTERVAL).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let served = context.relayed_ports.lock().await;
        let (Some(served), Some(relay)) = (&*served, &context.config.port_relay) else {
            continue;
        };
        if served.values().flatten().any(is_open_to_ipv6)
            && let Ok(present) = context.kernel.host_filters().await
        {
            let is_due = {
                let filter = context.relay_filter.lock();
                present != filter.seen || (filter.has_failed && round == 0)
            };
            if is_due && let Err(error) = filter_and_serve(&context, relay.as_ref(), served).await {
                tracing::warn!(%error, "the port proxy may admit IPv6 clients while the firewall reloads");
                context.relay_filter.lock().has_failed = true;
            }
        }
    }
}
