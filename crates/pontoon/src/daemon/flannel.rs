//! Lets the other hosts of a flannel network reach this host's containers, whichever program runs
//! that network.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cnm::driver::Firewall;
use flannel::{Discovery, Senders};
use netstate::NetState;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// Routes change in bursts.
const PAUSE: Duration = Duration::from_millis(200);
/// An agent may also start and find its routes in place.
const RECHECK: Duration = Duration::from_secs(30);

/// Declares the rows once, before those of the last run count as leftovers. Then follows the host's
/// routes in the background.
pub async fn follow(exec_root: &Path, firewall: &Firewall, kernel: &NetState) -> Result<()> {
    let mut changes = kernel.host_route_changes().await?;
    let discovery = Discovery::new(exec_root.join("flannel.env"));
    let (kernel, firewall) = (kernel.clone(), firewall.clone());
    let mut result = update(&discovery, &kernel, &firewall).await;
    boxed::spawn(async move {
        loop {
            if let Err(error) = result {
                let error = format!("{error:#}");
                warn!(error, "cannot let flannel's other hosts in: trying again");
            }
            if let Ok(Err(_)) = timeout(RECHECK, changes.changed()).await {
                return;
            }
            result = update(&discovery, &kernel, &firewall).await;
            sleep(PAUSE).await;
        }
    });
    Ok(())
}

async fn update(discovery: &Discovery, kernel: &NetState, firewall: &Firewall) -> Result<()> {
    let (routes, discovery) = (kernel.host_routes().await?, discovery.clone());
    let mut senders = tokio::task::spawn_blocking(move || discovery.senders(&routes)).await??;
    senders.retain(|senders| firewall.is_on(senders.own.addr().is_ipv6()));
    let rows = |Senders { link, from, own }| drivers::flannel_rows(&link, from, own);
    let rows = senders.into_iter().flat_map(rows).collect();
    Ok(kernel.set("flannel", rows).await?)
}
