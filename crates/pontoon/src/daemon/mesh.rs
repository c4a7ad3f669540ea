//! Starts this host's part in a mesh, if the settings name one.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use engine_types::pontoon::Explanation;
use mesh::Mesh;
use netstate::NetState;

use crate::logging;
use crate::settings::Settings;

pub async fn start(
    settings: &Settings,
    networks: &cnm::Controller,
    kernel: NetState,
    stand_in: &stand_in::StandIn,
) -> Result<Option<Mesh>> {
    let socket = settings.exec_root.join("mesh.sock");
    let arguments = logging::process_arguments("tunnel", &settings.log_level, settings.log_json);
    let Some(wanted) = &settings.mesh else {
        if socket.exists() {
            // The daemon was in a mesh before this restart, and the tunnel does not end with it.
            let stopped = tunnel::supervise(socket.clone(), arguments)
                .configure(None)
                .await;
            stopped.context("cannot stop the tunnel to the hosts of a previous mesh")?;
            networks.set_vtep(None).await;
            std::fs::remove_file(&socket)?;
        }
        return Ok(None);
    };
    let mut is_open = settings.manager_access;
    if !settings.authorization_plugins.is_empty() {
        is_open = Some(false);
    }
    let config = mesh::Config {
        dir: settings.data_root.join("mesh"),
        hosts: wanted.hosts.clone(),
        password_file: wanted.password_file.clone(),
        excluded_interfaces: settings.tunnel_excluded_interfaces.clone(),
        tunnel: tunnel::supervise(socket, arguments),
        stand_in: stand_in.clone(),
        is_open,
    };
    let mesh = Mesh::start(config, networks.clone(), kernel).await;
    mesh.context("cannot start the mesh").map(Some)
}

pub struct OwnContainers(pub engine::Engine);

#[async_trait]
impl mesh::Containers for OwnContainers {
    async fn explain(
        &self,
        from: &str,
        to: &str,
        port: Option<&str>,
    ) -> engine_types::Result<Explanation> {
        self.0.explain(from, to, port).await
    }

    fn policy_inventory(&self) -> mesh::Inventory {
        self.0.policy_inventory()
    }

    fn restarting(&self, networks: &dyn Fn(&str) -> bool) -> Option<BTreeMap<String, String>> {
        Some(self.0.restarting_on(networks))
    }
}
