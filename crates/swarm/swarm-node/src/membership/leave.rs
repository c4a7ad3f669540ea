//! `docker swarm leave`, and the daemon's shutdown.

use cnm::model::Scope;
use engine_types::Result;
use tracing::{info, warn};

use crate::errors;
use crate::node::{Cluster, LocalNode, Member};
use crate::state_file;
use crate::tasks::leftovers;

impl Cluster {
    pub async fn leave(&self, force: bool) -> Result<()> {
        let _transition = self.node.transition.lock().await;
        let node = &self.node;
        if let Some(member) = node.member() {
            if member.manager.get().is_some() && !force {
                return Err(errors::manager_must_force_leave());
            }
            let networks = node.local_swarm_networks().await;
            member.agent.clone().stop(true).await;
            node.leave_networks(&networks).await;
            node.anywhere.leave_gossip().await;
            if let Some(manager) = member.manager.get() {
                manager.leave().await;
            }
            node.forget_networks(&networks).await;
            node.networks.set_control_plane(Scope::Swarm, None);
            node.anywhere.stop().await;
        } else if node.abort_join() {
            node.anywhere.stop().await;
        } else {
            match (node.has_stored_membership(), force) {
                (false, _) => return Err(errors::not_in_swarm()),
                (true, false) if node.is_locked() => return Err(errors::must_unlock_to_leave()),
                (true, false) => return Err(errors::membership_not_resumed()),
                (true, true) => {}
            }
            let networks = node.local_swarm_networks().await;
            leftovers::remove(&node.engine, &node.config.exec_root).await?;
            node.leave_networks(&networks).await;
            node.forget_networks(&networks).await;
            node.anywhere.stop().await;
        }
        node.set_inactive(String::new());
        node.config.stand_in.relieve().await;
        if let Err(e) = node.networks.set_esp_rows(Vec::new()).await {
            warn!(error = %e, "cannot remove the keys for Docker's nodes from the kernel");
        }
        if let Err(e) = node.config.tunnels.configure(None, None).await {
            warn!(
                error = e,
                "a process that encrypts packets between nodes still runs"
            );
        }
        state_file::remove_dir(&node.config.dir)?;
        info!("left the swarm");
        Ok(())
    }

    /// The daemon stops. Tasks keep running.
    pub async fn shutdown(&self) {
        let _transition = self.node.transition.lock().await;
        self.node.abort_join();
        let Some(member) = self.node.member() else {
            return;
        };
        self.node.stop_member(&member).await;
        // The stand-in keeps this node's records in gossip, also for the packets of the routing mesh.
        // A drained node has nothing to keep, so it leaves gossip at once.
        let networks = self.node.networks.local_endpoints().borrow().clone();
        let mut endpoints = networks.networks.values().flat_map(|n| n.values());
        if member.is_drained() && endpoints.all(|e| e.record.is_none()) {
            self.node.anywhere.leave_gossip().await;
        }
    }
}

impl LocalNode {
    async fn leave_networks(&self, networks: &[String]) {
        if let Err(e) = self.networks.set_ingress(None).await {
            warn!(error = %e, "cannot leave the ingress network");
        }
        self.disconnect_all(networks).await;
    }

    async fn forget_networks(&self, networks: &[String]) {
        for network in networks {
            if let Err(e) = self.networks.forget_shared_network(network).await {
                warn!(network, error = %e, "cannot remove swarm network from this node");
            }
        }
    }

    /// Stops agent and manager. Tasks keep running.
    pub async fn stop_member(&self, member: &Member) {
        member.agent.clone().stop(false).await;
        if let Some(manager) = member.manager.get() {
            manager.stop().await;
        }
    }

    async fn local_swarm_networks(&self) -> Vec<String> {
        let view = self.networks.local_endpoints().borrow().clone();
        let mut ids: Vec<_> = view.networks.keys().cloned().collect();
        if let Ok(all) = self.networks.list(&engine_types::Filters::default()).await {
            ids.extend(all.into_iter().filter(|n| n.scope == "swarm").map(|n| n.id));
        }
        ids.sort();
        ids.dedup();
        ids
    }

    /// Disconnects standalone containers from the swarm's networks. The containers keep running.
    async fn disconnect_all(&self, networks: &[String]) {
        for network in networks {
            let Ok(n) = self.networks.inspect(network, false, "").await else {
                continue;
            };
            for container in n.containers.unwrap_or_default().into_keys() {
                if let Err(e) = self.networks.disconnect(&container, network, true).await {
                    warn!(network, container, error = %e, "cannot disconnect container from swarm network");
                }
            }
        }
    }
}
