//! The swarm's managers as the control plane of this node's networks.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use cnm::{ControlPlane, SharedNetwork};
use engine_types::pontoon::Encryption;
use engine_types::{Error, Result, network};
use ipnet::IpNet;
use swarm::agent::Agent;
use swarm_wire::pb;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

use crate::convert::{inspect_json, network_spec_pb};
use crate::encryption::{describe, describe_in_tunnel};
use crate::errors;
use crate::node::{Cluster, LocalNode, Member};
use crate::tasks::{ATTACH_TIMEOUT, Attachment};

/// Pause between two attempts to reach a manager.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// How long the list of networks waits for the leader. Commands for local networks need it, too.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the creation of a network waits for its subnet.
const ALLOCATION_TIME: Duration = Duration::from_secs(2);

/// How long a host may take to answer its first encrypted packet.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// Holds the cluster weakly: the controller outlives a membership.
pub struct SwarmControlPlane(pub Weak<LocalNode>);

impl SwarmControlPlane {
    fn node(&self) -> Result<Arc<LocalNode>> {
        self.0.upgrade().ok_or_else(errors::not_in_swarm)
    }

    fn member(&self) -> Result<Arc<Member>> {
        self.node()?.member().ok_or_else(errors::not_in_swarm)
    }

    /// Returns when this member is no longer the node's. It gets no more tasks then.
    async fn ended(&self, member: &Arc<Member>) {
        while self.member().is_ok_and(|now| Arc::ptr_eq(&now, member)) {
            sleep(RETRY_AFTER).await;
        }
    }
}

#[async_trait]
impl ControlPlane for SwarmControlPlane {
    async fn list(&self) -> Result<Vec<network::Inspect>> {
        let member = self.member()?;
        let Some(manager) = member.manager.get() else {
            return Ok(Vec::new());
        };
        // Without a leader, the networks that this manager knows are better than none.
        let view = match timeout(LIST_TIMEOUT, manager.read()).await {
            Ok(Ok(view)) => view,
            _ => manager.view(),
        };
        Ok(view.networks.values().map(|n| inspect_json(n)).collect())
    }

    async fn create(&self, name: &str, options: network::CreateOptions) -> Result<String> {
        let manager = self.node()?.manager()?;
        let made = manager
            .control()
            .create_network(network_spec_pb(name, options)?)
            .await
            .map_err(errors::from_status)?;
        // The leader assigns the subnet in a later commit, and clients inspect the network at once.
        let mut changes = manager.store().changed();
        let end = Instant::now() + ALLOCATION_TIME;
        let is_allocated = || {
            let network = manager.view().networks.get(&made.id).cloned();
            network.is_some_and(|network| network.driver_state.is_some())
        };
        while !is_allocated() {
            let Ok(Ok(())) = timeout_at(end, changes.changed()).await else {
                break;
            };
        }
        Ok(made.id.clone())
    }

    async fn remove(&self, id: &str) -> Result<()> {
        self.node()?
            .control()?
            .remove_network(id)
            .await
            .map_err(errors::from_status)
    }

    async fn attach(
        &self,
        network: &str,
        container_id: &str,
        addresses: Vec<String>,
    ) -> Result<(SharedNetwork, Vec<IpNet>)> {
        let member = self.member()?;
        let config = pb::NetworkAttachmentConfig {
            target: network.to_owned(),
            addresses,
            ..Default::default()
        };
        let attached = async {
            let task = ask_to_attach(&member.agent, config, container_id)
                .await
                .map_err(|s| {
                    errors::from_status(s).context(format!("Could not attach to network {network}"))
                })?;
            match member.context.attachments.wait_for(&task).await {
                Ok(a) => Ok((a.network, a.addresses)),
                Err(e) => {
                    // It may still be granted later: give it back now.
                    let _ = member.agent.detach_network(&task).await;
                    Err(e)
                }
            }
        };
        tokio::select! {
            attached = attached => attached,
            () = self.ended(&member) => Err(Error::unavailable(format!(
                "cannot attach to network {network}: this node has left the swarm, or enters it with another address"
            ))),
        }
    }

    async fn detach(&self, network_id: &str, container_id: &str) -> Result<()> {
        let member = self.member()?;
        let attachments = &member.context.attachments;
        let mut told = Ok(());
        for task in attachments.find(network_id, container_id) {
            told = told.and(member.agent.detach_network(&task).await);
            attachments.release(&task);
        }
        told.map_err(errors::from_status)
    }

    async fn peers(&self, network_id: &str) -> Vec<network::PeerInfo> {
        let Ok(member) = self.member() else {
            return Vec::new();
        };
        let slot = member.context.gossip.lock().await;
        let Some(gossip) = &*slot else {
            return Vec::new();
        };
        let peers = gossip.agent.network_peers(network_id).await;
        peers
            .into_iter()
            .map(|p| network::PeerInfo {
                name: p.name,
                ip: p.addr.into(),
            })
            .collect()
    }

    async fn reserved(&self, network_id: &str) -> Vec<IpAddr> {
        let Some(view) = self
            .member()
            .ok()
            .and_then(|member| Some(member.manager.get()?.view()))
        else {
            return Vec::new();
        };
        // The allocator frees the addresses of a task when it has ended.
        let has_ended = |task: &pb::Task| {
            task.status
                .as_ref()
                .is_some_and(|status| status.state > pb::TaskState::Running as i32)
        };
        let of_tasks = view
            .tasks
            .values()
            .filter(|task| !has_ended(task))
            .flat_map(|task| &task.networks);
        let attachments = of_tasks.chain(view.nodes.values().flat_map(|node| &node.attachments));
        let attachments = attachments.filter(|a| {
            a.network
                .as_ref()
                .is_some_and(|network| network.id == network_id)
        });
        let virtual_ips = view
            .services
            .values()
            .flat_map(|service| &service.endpoint)
            .flat_map(|e| &e.virtual_ips);
        let virtual_ips = virtual_ips
            .filter(|ip| ip.network_id == network_id)
            .map(|ip| &ip.addr);
        let all = attachments
            .flat_map(|attachment| &attachment.addresses)
            .chain(virtual_ips);
        all.filter_map(|text| Some(text.parse::<IpNet>().ok()?.addr()))
            .collect()
    }

    async fn encryption(&self, host: IpAddr) -> Result<Encryption> {
        let member = self.member()?;
        let anywhere = &member.context.anywhere;
        if !anywhere.is_on() && member.context.tunnel_keys.borrow().is_empty() {
            return Err(Error::unavailable(
                "this node has no keys yet, which it gets from a manager",
            ));
        }
        let ask = async || {
            if let IpAddr::V4(address) = host
                && anywhere.is_on()
            {
                anywhere.probe(&[address]).await;
                return describe_in_tunnel(anywhere.paths().await, host);
            }
            let (request, answer) = oneshot::channel();
            let _ = member.tunnel_status.send(request).await;
            let status = answer.await.map_err(|_| errors::not_in_swarm())?;
            describe(&status.map_err(Error::unavailable)?, host)
        };
        match ask().await {
            // The process has perhaps just started, and waits for the host's first answer.
            Ok(encryption) if encryption.endpoint.is_empty() => {
                sleep(ANSWER_TIME).await;
                ask().await
            }
            encryption => encryption,
        }
    }

    fn is_anywhere(&self) -> bool {
        self.member().is_ok_and(|m| m.context.anywhere.is_on())
    }

    async fn tunnel_path(&self, host: IpAddr) -> Result<String> {
        let cluster = Cluster { node: self.node()? };
        cluster.explain_path(host).await
    }

    fn is_manager(&self) -> bool {
        self.member().is_ok_and(|m| m.manager.get().is_some())
    }
}

/// Reserves the addresses of running containers again that the managers have forgotten, as after a restore from a backup.
pub async fn reclaim_addresses(agent: Agent, mut forgotten: mpsc::UnboundedReceiver<Attachment>) {
    let reclaim = |attachment: Attachment, agent: Agent| async move {
        let (container, network) = (attachment.container_id, attachment.network.id);
        let config = pb::NetworkAttachmentConfig {
            target: network.clone(),
            addresses: attachment
                .addresses
                .iter()
                .map(|a| a.addr().to_string())
                .collect(),
            ..Default::default()
        };
        match ask_to_attach(&agent, config, &container).await {
            Ok(_) => tracing::info!(
                container,
                network,
                "the managers had forgotten a container's address: it is reserved again"
            ),
            Err(status) => tracing::warn!(
                container,
                network,
                error = status.message(),
                "the managers have forgotten a container's address, and may give it to another: restart the container"
            ),
        }
    };
    let mut asking = JoinSet::new();
    while let Some(attachment) = forgotten.recv().await {
        while asking.try_join_next().is_some() {}
        asking.spawn(reclaim(attachment, agent.clone()));
    }
}

/// Asks again while no manager can be reached, which may just be starting, or while the leader waits for a plugin.
async fn ask_to_attach(
    agent: &Agent,
    config: pb::NetworkAttachmentConfig,
    container_id: &str,
) -> Result<String, Status> {
    let give_up = Instant::now() + ATTACH_TIMEOUT;
    let mut status = agent.status();
    loop {
        // Held no longer than this statement: the value is locked meanwhile.
        drop(timeout_at(give_up, status.wait_for(|s| s.connected)).await);
        let in_time = Instant::now() < give_up;
        match agent.attach_network(config.clone(), container_id).await {
            Err(s) if s.code() == Code::Unavailable && in_time => {
                sleep(retry::jittered(RETRY_AFTER)).await
            }
            done => return done,
        }
    }
}
