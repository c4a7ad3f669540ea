//! The network attachments that the managers have granted to this node's standalone containers.
//!
//! A container asks for an address on a swarm network ([`Attachments::wait_for`]); the managers answer by assigning an
//! attachment task to this node, whose controller ([`super::attachment`]) records the grant here.

use std::collections::BTreeMap;
use std::time::Duration;

use cnm::SharedNetwork;
use engine_types::{Error, Result};
use ipnet::IpNet;
use tokio::sync::watch;

/// How long the managers may take to grant an attachment.
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq)]
pub struct Attachment {
    pub container_id: String,
    pub network: SharedNetwork,
    /// Empty if this node allocates the addresses itself.
    pub addresses: Vec<IpNet>,
}

/// This node's attachments by task id.
pub struct Attachments(watch::Sender<BTreeMap<String, Grant>>);

struct Grant {
    /// The attachment, or why this node cannot provide it.
    attachment: Result<Attachment>,
    /// Whether a container on this node uses the attachment or is about to.
    claimed: bool,
    /// Closes with the grant, so that each change does not wake the tasks of all others.
    alive: watch::Sender<()>,
}

impl Default for Attachments {
    fn default() -> Self {
        Self(watch::Sender::new(BTreeMap::new()))
    }
}

impl Attachments {
    pub fn insert(&self, task: &str, attachment: Result<Attachment>, claimed: bool) {
        let grant = Grant {
            attachment,
            claimed,
            alive: watch::Sender::new(()),
        };
        self.0.send_modify(|grants| {
            grants.insert(task.to_owned(), grant);
        });
    }

    /// Ends an attachment's task; the managers learn of it as soon as they can be reached.
    pub fn release(&self, task: &str) {
        self.0.send_modify(|grants| {
            grants.remove(task);
        });
    }

    /// Waits until the attachment is released, or until nobody has claimed it in time.
    pub async fn released(&self, task: &str) {
        let mut grants = self.0.subscribe();
        let decided = grants.wait_for(|grants| grants.get(task).is_none_or(|grant| grant.claimed));
        let alive = match tokio::time::timeout(ATTACH_TIMEOUT, decided).await {
            Ok(Ok(grants)) => grants.get(task).map(|grant| grant.alive.subscribe()),
            _ => None,
        };
        if let Some(mut alive) = alive {
            let _ = alive.changed().await;
        }
    }

    /// Waits until the managers have assigned the attachment's task to this node, and claims it.
    pub async fn wait_for(&self, task: &str) -> Result<Attachment> {
        let mut grants = self.0.subscribe();
        let assigned = grants.wait_for(|grants| grants.contains_key(task));
        // The result holds a lock on the map: drop it before the map is changed below.
        drop(tokio::time::timeout(ATTACH_TIMEOUT, assigned).await);
        let mut found = None;
        self.0.send_if_modified(|grants| {
            if let Some(grant) = grants.get_mut(task) {
                grant.claimed = true;
                found = Some(grant.attachment.clone());
            }
            found.is_some()
        });
        found.unwrap_or_else(|| {
            tracing::warn!(task, waited = ?ATTACH_TIMEOUT, "the managers have not assigned a network attachment to this node in time: its container cannot join the network");
            Err(Error::system("attaching to network failed, make sure your network options are correct and check manager logs: context deadline exceeded"))
        })
    }

    /// The ids of the tasks that attach a container to a network.
    pub fn find(&self, network: &str, container: &str) -> Vec<String> {
        let grants = self.0.borrow();
        let is_wanted = |grant: &Grant| {
            let attachment = grant.attachment.as_ref();
            attachment.is_ok_and(|a| a.container_id == container && a.network.id == network)
        };
        let found = grants.iter().filter(|(_, grant)| is_wanted(grant));
        found.map(|(task, _)| task.clone()).collect()
    }
}
