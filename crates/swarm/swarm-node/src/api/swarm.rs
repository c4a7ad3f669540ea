//! `docker swarm update`, `join-token` and `unlock-key`.

use std::sync::Arc;

use engine_types::{Error, Result, swarm as api};
use swarm::ca::UnlockKey;
use swarm::network_keys;
use swarm_wire::pb;

use crate::node::Cluster;
use crate::{convert, errors};

/// The tokens and keys that an update replaces.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rotate {
    pub worker_token: bool,
    pub manager_token: bool,
    pub unlock_key: bool,
}

impl Cluster {
    pub(super) async fn cluster_object(&self) -> Result<Arc<pb::Cluster>> {
        let view = self.view().await?;
        view.clusters
            .values()
            .next()
            .cloned()
            .ok_or_else(|| Error::not_found("no such cluster"))
    }

    pub async fn inspect(&self) -> Result<api::Swarm> {
        Ok(convert::cluster_json(&*self.cluster_object().await?))
    }

    pub async fn update(&self, version: u64, spec: api::Spec, rotate: Rotate) -> Result<()> {
        let cluster = self.cluster_object().await?;
        let rotation = pb::KeyRotation {
            worker_join_token: rotate.worker_token,
            manager_join_token: rotate.manager_token,
            manager_unlock_key: rotate.unlock_key,
        };
        let mut spec = convert::cluster_spec_pb(spec)?;
        ::swarm::labels::keep_hidden(&*cluster, &mut spec);
        self.control()?
            .update_cluster(&cluster.id, version, spec, rotation)
            .await
            .map_err(errors::from_status)?;
        Ok(())
    }

    /// Has the leader replace the keys for gossip and for encrypted networks.
    pub async fn rotate_network_keys(&self) -> Result<()> {
        let mut cluster = Arc::unwrap_or_clone(self.cluster_object().await?);
        network_keys::revoke_all(&mut cluster);
        let spec = cluster.spec.clone().unwrap_or_default();
        self.update_spec(&cluster, spec).await
    }

    pub async fn has_ipv6_clients(&self) -> Result<bool> {
        Ok(::swarm::labels::IPV6_CLIENTS.get(&*self.cluster_object().await?) == Some(true))
    }

    pub async fn set_ipv6_clients(&self, is_on: bool) -> Result<()> {
        let cluster = self.cluster_object().await?;
        let mut spec = cluster.spec.clone().unwrap_or_default();
        ::swarm::labels::IPV6_CLIENTS.set(&mut spec, &is_on);
        self.update_spec(&cluster, spec).await
    }

    /// Changes the spec that `cluster` had when it was read.
    pub(super) async fn update_spec(
        &self,
        cluster: &pb::Cluster,
        spec: pb::ClusterSpec,
    ) -> Result<()> {
        let version = cluster.meta.as_ref().and_then(|meta| meta.version);
        let version = version.unwrap_or_default().index;
        let rotation = pb::KeyRotation::default();
        let control = self.control()?;
        let updated = control.update_cluster(&cluster.id, version, spec, rotation);
        updated.await.map_err(errors::from_status)
    }

    /// Returns the key that unlocks managers, or an empty text if autolock is off.
    pub async fn unlock_key(&self) -> Result<String> {
        let key = UnlockKey::of(&*self.cluster_object().await?);
        Ok(key.map_or_default(|key| key.to_text()))
    }
}
