//! `docker swarm init`.

use engine_types::{Result, swarm as api};
use swarm::manager::{self, Manager};
use tracing::info;

use super::start::{JOIN_TIMEOUT, NewMember};
use super::validate;
use crate::addresses::{self, Addresses};
use crate::convert::{NODE_AVAILABILITY, cluster_spec_pb};
use crate::errors;
use crate::node::Cluster;
use crate::state_file::{self, StateFile};

impl Cluster {
    pub async fn init(&self, mut request: api::InitRequest) -> Result<String> {
        let _transition = self.node.transition.lock().await;
        request.spec.encryption_config.auto_lock_managers |= request.auto_lock_managers;
        let spec = cluster_spec_pb(request.spec.clone())?;
        swarm::control::check_cluster_spec(&spec).map_err(|status| {
            errors::from_status(status).context("error updating cluster settings")
        })?;
        if request.force_new_cluster && self.node.has_stored_membership() {
            return self.force_new_cluster(&request).await;
        }
        self.node.ensure_inactive()?;
        validate::data_path_port(request.data_path_port)?;
        let pools = request.default_addr_pool.iter().flatten();
        let pools = Vec::from_iter(pools.map(ToString::to_string));
        validate::address_pools(&pools, request.subnet_size)?;
        let config = &self.node.config;
        let (addresses, followed) = Addresses::choose(
            &request.listen_addr,
            &request.advertise_addr,
            &request.data_path_addr,
            config.default_advertise_addr.as_deref(),
            addresses::only_address,
        )?;
        let mut host_networks = self.node.networks.host_networks();
        host_networks.push(addresses.local.into());
        let init = manager::Init {
            host_networks,
            spec,
            default_addr_pool: pools.clone(),
            subnet_size: request.subnet_size,
            data_path_port: request.data_path_port,
            availability: NODE_AVAILABILITY.value(&request.availability)?,
        };
        let availability = init.availability;
        let manager_config = self.node.manager_config(&addresses);
        let (manager, identity) = match Manager::init(manager_config, init).await {
            Ok(made) => made,
            Err(e) => {
                state_file::remove_dir(&config.dir)?;
                return Err(errors::from_manager(e));
            }
        };
        let node_id = identity.node_id.clone();
        let state = StateFile {
            default_address_pool: request.default_addr_pool.map(|_| pools),
            subnet_size: request.subnet_size,
            data_path_port: request.data_path_port,
            ..StateFile::default().with_addresses(&addresses, followed)
        };
        let member = NewMember {
            identity,
            manager: Some(manager.clone()),
            addresses,
            state,
            managers: vec![addresses.advertise.to_string()],
            availability,
        };
        if let Err(error) = self.node.start_member(member).await {
            manager.leave().await;
            self.node.anywhere.stop().await;
            state_file::remove_dir(&config.dir)?;
            return Err(error);
        }
        self.node.wait_until_connected(JOIN_TIMEOUT).await;
        info!(node = node_id, "initialized a swarm");
        Ok(node_id)
    }
}
