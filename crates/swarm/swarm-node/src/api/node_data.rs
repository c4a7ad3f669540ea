//! Requests about this node's data: its ends of a move, and `docker volume prune`.

use std::collections::BTreeSet;

use axum::body::Body;
use engine_types::id::is_id;
use engine_types::volume::PruneReport;
use engine_types::{Error, Filters, Result};
use swarm_wire::pb;
use tokio::sync::mpsc;

use crate::data::{self, Receipt};
use crate::node::Cluster;

impl Cluster {
    pub async fn send_data(&self, name: &str, orders: Body) -> Result<engine::Chunks> {
        data::send(&self.node.engine, name, orders).await
    }

    /// `parcel` is in JSON.
    pub async fn receive_data(
        &self,
        parcel: &str,
        stream: Body,
    ) -> Result<mpsc::UnboundedReceiver<Receipt>> {
        let parcel = serde_json::from_str(parcel).map_err(Error::invalid)?;
        data::receive(&self.node.engine, &self.node.ledger, parcel, stream).await
    }

    /// Prunes the volumes that neither a container nor a service needs.
    pub async fn volume_prune(&self, filters: &Filters) -> Result<PruneReport> {
        let needed = self.needed_volumes().await?;
        self.node.engine.volume_prune(filters, needed).await
    }

    async fn needed_volumes(&self) -> Result<BTreeSet<String>> {
        if !self.node.has_stored_membership() {
            return Ok(BTreeSet::new());
        }
        let ledger = self.node.ledger.read().await?;
        let services = ledger
            .image_volumes
            .iter()
            .map(|volume| volume.service_id.clone());
        let asked = pb::VolumeUse {
            volumes: self.node.engine.local_volume_names().await?,
            services: BTreeSet::from_iter(services).into_iter().collect(),
        };
        let mut answer = Err(tonic::Status::unavailable("the node is locked"));
        if let Some(member) = self.node.member() {
            answer = member.agent.needed_volumes(asked.clone()).await;
        }
        let needed = answer.unwrap_or_else(|status| {
            tracing::warn!(%status, "cannot ask the leader which volumes services need: a prune keeps all named ones");
            let mut needed = asked;
            needed.volumes.retain(|name| !is_id(name));
            // Under a leader of Docker's, no task gets its predecessor's unnamed volumes.
            if status.code() == tonic::Code::Unimplemented {
                needed.services.clear();
            }
            needed
        });
        let mut kept = ledger.image_volumes;
        kept.retain(|volume| needed.services.contains(&volume.service_id));
        let kept = kept.into_iter().map(|volume| volume.name);
        Ok(kept.chain(needed.volumes).collect())
    }
}
