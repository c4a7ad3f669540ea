//! Puts published ports behind the host's input rules once it has some. A host without such rules gets no rows, so its clients make no detour.

use std::sync::Weak;
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::Row;

use crate::context::Context;
use crate::driver::{Host, PublishesPorts};

/// `iptables-legacy` does not announce its changes.
const INTERVAL: Duration = Duration::from_secs(1);
/// Firewalls load their rules in bursts.
const DEBOUNCE: Duration = Duration::from_millis(20);

pub(crate) fn can_probe(context: &Context) -> bool {
    let kernel = &context.kernel;
    context.config.firewall.ipv4 && kernel.has_fast_path() && !kernel.unsupported().payload_writes
}

/// Returns no rows on a host without bridge networks, as beside Docker.
pub(crate) fn bridge_rows(
    context: &Context,
    rows: impl FnOnce(&dyn PublishesPorts, &Host) -> Vec<Row>,
) -> Vec<Row> {
    let state = context.state();
    let driver = state.drivers.get("bridge").ok();
    let driver = driver.as_ref().and_then(|driver| driver.ports());
    driver.map_or_default(|driver| rows(driver, &state.host))
}

/// Adds the gate of each IP family that has input rules. It stays, because a firewall has no rules for a moment while it reloads.
pub(crate) async fn update_gate(context: &Context) -> Result<()> {
    let firewall = &context.config.firewall;
    if !firewall.host_policy {
        return Ok(());
    }
    let mut gates = context.gates.lock().await;
    if *gates == [firewall.ipv4, firewall.ipv6] {
        return Ok(());
    }
    let filters = context.kernel.host_filters().await;
    let input = filters.map_err(Error::system)?.input;
    for v6 in [false, true] {
        let family = usize::from(v6);
        let is_needed = firewall.expects_input_rules || input.firewall(v6).is_some();
        if gates[family] || !is_needed || !firewall.is_on(v6) {
            continue;
        }
        let has_ebpf = context.kernel.has_fast_path();
        let rows = bridge_rows(context, |driver, host| {
            driver.input_gate_rows(host, v6, has_ebpf)
        });
        let set = context
            .set_rows(vec![(format!("input-gate/{family}"), rows)])
            .await;
        // A kernel without NAT for IPv6 has no published port there either.
        if set.is_err() && v6 && !context.state().all_networks().any(|n| n.enable_ipv6) {
            continue;
        }
        set.map_err(|error| {
            error.context("cannot put published ports behind the host's firewall")
        })?;
        gates[family] = true;
    }
    Ok(())
}

/// Ends when the context is dropped.
pub(crate) async fn follow_input_rules(context: Weak<Context>) {
    let mut has_warned = false;
    loop {
        let Some(kernel) = context.upgrade().map(|context| context.kernel.clone()) else {
            return;
        };
        let _ = tokio::time::timeout(INTERVAL, kernel.next_firewall_change()).await;
        drop(kernel);
        tokio::time::sleep(DEBOUNCE).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let updated = update_gate(&context).await;
        if let Err(error) = &updated
            && !has_warned
        {
            tracing::error!(%error, "published ports may pass the host's firewall: trying again");
        }
        has_warned = updated.is_err();
    }
}
