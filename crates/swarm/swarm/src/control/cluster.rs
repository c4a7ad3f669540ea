//! The cluster object: settings and join tokens.

use std::sync::Arc;

use raft_store::Error;
use swarm_wire::pb;
use tonic::Status;

use super::cluster_spec::check;
use super::refusal::Refusal;
use super::{Control, nodes, root};
use crate::anywhere::{encryption, rules};
use crate::ca::{UnlockKey, token};

impl Control {
    pub async fn update_cluster(
        &self,
        id: &str,
        version: u64,
        spec: pb::ClusterSpec,
        rotate: pb::KeyRotation,
    ) -> Result<Arc<pb::Cluster>, Status> {
        check(&spec)?;
        let current = self.view().clusters.get(id).cloned();
        let current = current.and_then(|cluster| cluster.root_ca.clone());
        let current = current.ok_or_else(|| unknown(id))?;
        // An external CA may have to be asked, which a transaction cannot wait for. The update is refused if the root CA changes
        // meanwhile.
        let root = match &spec.ca_config {
            Some(ca) => root::apply_spec(&current, ca, self.own.as_ref()).await?,
            None => current.clone(),
        };
        self.update(|tx| {
            let cluster = tx.state().clusters.get(id).ok_or_else(|| unknown(id))?;
            let mut cluster = cluster.as_ref().clone();
            if cluster.root_ca.as_ref() != Some(&current) {
                return Err(Error::OutOfSequence.into());
            }
            cluster.root_ca = Some(root.clone());
            let mut spec = spec.clone();
            rules::update_cluster(tx, &cluster, &mut spec).map_err(Refusal::precondition)?;
            if let Some(ca) = &mut spec.ca_config {
                // The CA's key is stored in `root_ca`. The spec is visible to users.
                ca.signing_ca_cert.clear();
                ca.signing_ca_key.clear();
            }
            cluster.meta.get_or_insert_default().version = Some(pb::Version { index: version });
            cluster.spec = Some(spec);
            nodes::expire_blacklist(&mut cluster);
            let root = cluster.root_ca.get_or_insert_default();
            let tokens = root.join_tokens.get_or_insert_default();
            if rotate.worker_join_token {
                tokens.worker = token::generate(&root.ca_cert);
            }
            if rotate.manager_join_token {
                tokens.manager = token::generate(&root.ca_cert);
            }
            UnlockKey::update(&mut cluster, rotate.manager_unlock_key)
                .map_err(|error| Refusal::invalid(error.to_string()))?;
            tx.update(cluster)?;
            Ok(encryption::update_wait_labels(tx)?)
        })
        .await?;
        let cluster = self.view().clusters.get(id).cloned();
        cluster.ok_or_else(|| unknown(id).into())
    }
}

fn unknown(id: &str) -> Refusal {
    Refusal::not_found(format!("cluster {id} not found"))
}
