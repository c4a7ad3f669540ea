//! Allocates new networks.

use ipnet::IpNet;
use raft_store::Error;

use super::Allocator;
use super::host_networks::of_all_nodes;
use crate::ext::NetworkExt;
use crate::pass::Pass;

impl Allocator {
    /// Allocates the ingress network first, then the others by age.
    pub(super) fn allocate_networks(
        &mut self,
        pass: &mut Pass,
        avoid: &[IpNet],
    ) -> Result<(), Error> {
        let state = pass.state().clone();
        let pending = std::mem::take(&mut self.pending.networks);
        let mut networks: Vec<_> = pending
            .iter()
            .filter_map(|id| state.networks.get(id))
            .collect();
        networks.sort_by_key(|network| {
            let created = network.meta.as_ref().and_then(|meta| meta.created_at);
            (
                !network.is_ingress(),
                created.map(|at| (at.seconds, at.nanos)),
            )
        });
        // What others have released is for successors first: see `retry_waiting`.
        let released = self.networks.take_released();
        for network in networks {
            if network.is_allocated() {
                continue;
            }
            match self
                .networks
                .allocate(network, avoid, &of_all_nodes(&state))
            {
                Ok(allocated) => pass.update(allocated)?,
                Err(reason) => {
                    tracing::warn!(network = network.id, %reason, "failed to allocate a network");
                    self.failed.networks.insert(network.id.clone());
                }
            }
        }
        // Retry in this pass what may have waited for a network.
        if std::mem::replace(&mut self.networks.released, released) {
            self.pending.services.append(&mut self.failed.services);
            self.pending.tasks.append(&mut self.failed.tasks);
            self.pending.nodes.append(&mut self.failed.nodes);
            self.pending
                .nodes
                .extend(state.nodes.values().map(|node| node.id.clone()));
        }
        Ok(())
    }
}
