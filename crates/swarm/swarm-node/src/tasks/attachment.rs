//! The task that attaches a standalone container to a swarm network.

use std::sync::Arc;

use async_trait::async_trait;
use engine_types::{Error, Result};
use swarm::agent::{TaskController, TaskError};
use swarm_wire::pb::{self, TaskState};

use super::attachments::Attachment;
use super::context::NodeContext;
use crate::convert;

pub struct AttachmentTask {
    pub task: Arc<pb::Task>,
    pub context: Arc<NodeContext>,
}

impl AttachmentTask {
    fn attachment(&self) -> Result<Attachment> {
        let container_id = match self.task.spec.as_ref().and_then(|s| s.runtime.as_ref()) {
            Some(pb::task_spec::Runtime::Attachment(a)) => a.container_id.clone(),
            _ => {
                return Err(Error::system(format!(
                    "task {} is not a network attachment",
                    self.task.id
                )));
            }
        };
        let incomplete = || Error::system(format!("attachment {} has no network", self.task.id));
        let granted = self.task.networks.first().ok_or_else(incomplete)?;
        let network = granted.network.as_deref().ok_or_else(incomplete)?;
        let addresses = granted.addresses.iter().map(|text| {
            text.parse().map_err(|_| {
                Error::system(format!(
                    "attachment {}: invalid address \"{text}\"",
                    self.task.id
                ))
            })
        });
        Ok(Attachment {
            container_id,
            network: convert::swarm_network(network, self.context.vxlan_port())?,
            addresses: addresses.collect::<Result<_>>()?,
        })
    }

    /// Whether the container is on the network with the granted addresses. After a restart of the host it may have others.
    fn is_in_use(&self, attachment: &Attachment) -> bool {
        let endpoints = self.context.networks.endpoints(&attachment.container_id);
        let mut on_network = endpoints
            .values()
            .filter(|e| e.network_id == attachment.network.id);
        on_network.any(|endpoint| {
            let current = [
                endpoint.ip_address.get(),
                endpoint.global_ipv6_address.get(),
            ];
            let mut granted = attachment.addresses.iter();
            granted.all(|address| current.contains(&Some(address.addr())))
        })
    }
}

#[async_trait]
impl TaskController for AttachmentTask {
    async fn prepare(&mut self) -> Result<(), TaskError> {
        let attachments = &self.context.attachments;
        let attachment = self.attachment().map_err(|e| TaskError::Fatal(e.message))?;
        let claimed = self.is_in_use(&attachment);
        let ran = self.task.status.as_ref().map(pb::TaskStatus::state) == Some(TaskState::Running);
        if ran && !claimed {
            // The container stopped while the daemon or the whole host was down.
            return Ok(());
        }
        let network = attachment.network.clone();
        let made = self.context.networks.add_shared_network(network).await;
        // The container takes a hold of its own when it joins.
        let made = made.map(drop);
        let failed = made.clone().map_err(|e| TaskError::Fatal(e.message));
        attachments.insert(&self.task.id, made.map(|()| attachment), claimed);
        failed
    }

    async fn start(&mut self) -> Result<(), TaskError> {
        Ok(())
    }

    async fn wait(&mut self) -> Result<(), TaskError> {
        self.context.attachments.released(&self.task.id).await;
        Ok(())
    }

    async fn shutdown(&mut self) -> Result<(), TaskError> {
        self.context.attachments.release(&self.task.id);
        Ok(())
    }

    async fn remove(&mut self) -> Result<(), TaskError> {
        self.context.attachments.release(&self.task.id);
        let Ok(a) = self.attachment() else {
            return Ok(());
        };
        let others = self
            .context
            .attachments
            .find(&a.network.id, &a.container_id);
        match others.is_empty() && self.is_in_use(&a) {
            // This only fails while the node leaves the swarm.
            true => drop(self.context.forgotten.send(a)),
            false => self.context.forget_unused_network(&a.network.id).await,
        }
        Ok(())
    }

    async fn container_status(&self) -> Option<pb::ContainerStatus> {
        None
    }

    async fn port_status(&self) -> Option<pb::PortStatus> {
        None
    }
}
