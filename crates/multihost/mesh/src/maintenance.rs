//! Work that nobody waits for: sharing addresses among the hosts, outdating snapshots, and forgetting removed networks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use cnm::model::Scope;
use tokio::time::sleep;
use tracing::{debug, info};

use crate::address::HostId;
use crate::connection::Message;
use crate::connections::ask;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(5);
/// Each host stores each new record, so this is the time between two such writes in a mesh of any size.
const ADVANCE: Duration = Duration::from_secs(60);

/// A snapshot can be told from a reboot only if the others have seen a later record than the snapshot has.
pub async fn outdate_snapshots(node: Arc<Node>) {
    loop {
        let hosts = node.records().members().count().max(1);
        sleep(ADVANCE.saturating_mul(hosts as u32)).await;
        if !node.connected().is_empty()
            && let Err(error) = node.change(|own| own.advance()).await
        {
            debug!(
                error = format!("{error:#}"),
                "cannot advance this host's record"
            );
        }
    }
}

/// Asks for addresses of each network before a container needs them, so that it can start while other hosts are out of reach.
/// Takes over the addresses of removed hosts.
pub async fn share_addresses(node: Arc<Node>) {
    loop {
        sleep(INTERVAL).await;
        if let Err(error) = ask_for_shares(&node).await {
            debug!(error = format!("{error:#}"), "cannot ask for addresses");
        }
        match take_over(&node).await {
            Ok(true) => info!("the addresses of removed hosts can be used again"),
            Ok(false) => {}
            Err(error) => {
                debug!(
                    error = format!("{error:#}"),
                    "cannot take over the addresses of removed hosts yet"
                );
            }
        }
    }
}

async fn ask_for_shares(node: &Node) -> Result<()> {
    let connected = node.connected();
    for wish in node.change(|own| own.shortages()).await? {
        let owners = node.change(|own| own.owners(&wish)).await?;
        // Only the one with the most, or all hosts of a full network would keep asking all others.
        let can_answer =
            |owner: &HostId| connected.contains(owner) && !node.records().is_removed(*owner);
        if let Some(owner) = owners.into_iter().find(can_answer) {
            ask(node, owner, &Message::Give(wish)).await?;
        }
    }
    Ok(())
}

/// Returns whether there were addresses to take over. One host is enough for that: the first of those that are connected.
async fn take_over(node: &Node) -> Result<bool> {
    let is_first = node.connected().iter().all(|other| node.id <= *other);
    if !is_first || !node.change(|own| own.has_abandoned()).await? {
        return Ok(false);
    }
    node.change(|own| own.begin_takeover()).await?;
    let agreed = all_agree(node).await;
    let taken = node.change(|own| own.end_takeover(agreed.as_ref().unwrap_or(&BTreeSet::new())));
    let taken = taken.await?;
    agreed.map(|_| taken)
}

async fn all_agree(node: &Node) -> Result<BTreeSet<HostId>> {
    let mut agreed = BTreeSet::from([node.id]);
    loop {
        // An answer can bring news of hosts that this one did not know.
        let records = node.records();
        let Some((next, host)) = records.members().find(|(id, _)| !agreed.contains(id)) else {
            return Ok(agreed);
        };
        if !ask(node, next, &Message::TakeOver).await? {
            bail!("{} tries the same at this moment", host.name);
        }
        agreed.insert(next);
    }
}

/// Removes the local part of networks that have been removed from the mesh, once their last container here is gone.
pub async fn forget_networks(node: Arc<Node>, networks: cnm::Controller) {
    let mut records = node.follow_records();
    let mut endpoints = networks.local_endpoints();
    loop {
        let present: BTreeSet<String> = {
            let records = records.borrow_and_update();
            let present = records.live_networks();
            present.map(|(id, _)| id.to_owned()).collect()
        };
        endpoints.borrow_and_update();
        networks
            .retain_shared_networks(Scope::Global, &present)
            .await;
        tokio::select! {
            changed = records.changed() => if changed.is_err() { return },
            changed = endpoints.changed() => if changed.is_err() { return },
        }
    }
}
