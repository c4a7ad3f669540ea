//! `docker swarm init --force-new-cluster`: a manager goes on alone after the others were lost for good.

use engine_types::{Error, Result, swarm as api};
use serde_json::{Value, json};
use tracing::info;

use super::start::JOIN_TIMEOUT;
use crate::addresses::{self, Addresses};
use crate::node::Cluster;
use crate::{Rotate, errors, state_file};

impl Cluster {
    /// Keeps the swarm's objects, tasks and networks; the other managers are members no more. Returns this node's id.
    pub(super) async fn force_new_cluster(&self, request: &api::InitRequest) -> Result<String> {
        let node = &self.node;
        let mut unlock_key = None;
        if node.is_locked() {
            return Err(errors::from_ca(swarm::ca::Error::Locked));
        }
        if node.config.swarm_store.is_some() {
            return Err(Error::conflict(
                "with --swarm-store, a manager that is left leads without --force-new-cluster: demote and remove the nodes that are lost",
            ));
        }
        if node.member().is_some() {
            node.manager()?;
        }
        // This comes first, so that the manager keeps running if it fails.
        if !request.advertise_addr.is_empty() {
            let (addresses, followed) = Addresses::choose(
                &request.listen_addr,
                &request.advertise_addr,
                &request.data_path_addr,
                node.config.default_advertise_addr.as_deref(),
                addresses::only_address,
            )?;
            let stored = state_file::load(&node.config.dir)?.unwrap_or_default();
            let state = stored.with_addresses(&addresses, followed);
            state_file::save(&node.config.dir, &state)?;
        }
        if let Some(member) = node.member() {
            node.stop_member(&member).await;
            unlock_key = member.identity.unlock_key();
            node.anywhere.leave_gossip().await;
            node.set_inactive(String::new());
        }
        if let Err(error) = node.resume(true, unlock_key.as_ref()).await {
            node.keep_resuming(&error, unlock_key);
            return Err(error);
        }
        node.wait_until_connected(JOIN_TIMEOUT).await;
        let member = node
            .member()
            .ok_or_else(|| Error::system("this node's membership could not be resumed"))?;
        info!("this is the only manager of the swarm now");
        let changed = self.change_settings(&request.spec).await;
        changed.map_err(|error| {
            error.context("this is the only manager now, but the swarm's settings are unchanged")
        })?;
        Ok(member.identity.node_id.clone())
    }

    /// Takes the settings that are given, and keeps the others.
    async fn change_settings(&self, given: &api::Spec) -> Result<()> {
        if *given == api::Spec::default() {
            return Ok(());
        }
        let swarm = self.inspect().await?.cluster_info;
        let mut spec = json!(swarm.spec);
        overlay(&mut spec, &json!(given), &json!(api::Spec::default()));
        let spec = serde_json::from_value(spec).map_err(Error::system)?;
        self.update(swarm.meta.version.index, spec, Rotate::default())
            .await
    }
}

/// Copies the values in which `given` differs from `unset`.
fn overlay(spec: &mut Value, given: &Value, unset: &Value) {
    if given == unset {
        return;
    }
    if let Some(fields) = given.as_object() {
        for (name, value) in fields {
            overlay(&mut spec[name], value, &unset[name]);
        }
    } else {
        *spec = given.clone();
    }
}
