//! The settings with which the daemon, and after it the follower, run this host's networks.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use netstate::NetState;
use serde::{Deserialize, Serialize};
use userland_proxy::{PortSupervisor, ProxySupervisor};

use crate::identity::KERNEL_MARK;
use crate::logging;
use crate::settings::Settings;

#[derive(Serialize, Deserialize)]
pub struct Setup {
    pub data_root: PathBuf,
    pub exec_root: PathBuf,
    pub plugin_dirs: Vec<PathBuf>,
    pub is_in_mesh: bool,
    /// Docker has the bridges, and decides what the host forwards.
    pub is_beside_docker: bool,
    /// Where to attach the programs that balance connections of containers to services.
    balanced_cgroup: Option<PathBuf>,
    firewall_accept: bool,
    userland_proxy: bool,
    log_level: String,
    log_json: bool,
    networks: cnm::Config,
}

impl Setup {
    pub fn new(settings: &Settings, balanced_cgroup: Option<PathBuf>) -> Self {
        Self {
            data_root: settings.data_root.clone(),
            exec_root: settings.exec_root.clone(),
            plugin_dirs: settings.plugin_dirs.clone(),
            is_in_mesh: settings.mesh.is_some(),
            is_beside_docker: false,
            balanced_cgroup,
            firewall_accept: settings.firewall_accept,
            userland_proxy: settings.userland_proxy,
            log_level: settings.log_level.clone(),
            log_json: settings.log_json,
            networks: cnm::Config {
                dir: settings.data_root.join("network"),
                bridge: settings.bridge.clone(),
                mtu: settings.mtu,
                default_address_pools: settings.address_pools.clone(),
                excluded: settings.excluded_subnets.clone(),
                dns: settings.dns.clone(),
                dns_options: settings.dns_options.clone(),
                dns_search: settings.dns_search.clone(),
                host_gateway: settings.host_gateway.clone(),
                firewall: settings.firewall.clone(),
                default_binding: settings.publish_address,
                ingress_binding: settings.ingress_address,
                fast_path: settings.fast_path,
                flows: settings.flows,
                docker_esp: settings.docker_esp,
                network_options: settings.network_options.clone(),
                labels: settings.labels.clone(),
                ..cnm::Config::default()
            },
        }
    }

    /// Returns the arguments that start this program as one of its side processes.
    pub fn arguments(&self, command: &str) -> Vec<OsString> {
        logging::process_arguments(command, &self.log_level, self.log_json)
    }

    pub async fn start_kernel(&self) -> Result<NetState> {
        let config = netstate::Config {
            netns_dir: self.exec_root.join("netns"),
            mark: KERNEL_MARK.into(),
            cgroup: self.balanced_cgroup.clone(),
        };
        let kernel = NetState::start(config).await;
        let kernel = kernel.context("cannot manage the kernel's network state")?;
        if self.is_beside_docker {
            return Ok(kernel);
        }
        let firewall = &self.networks.firewall;
        let restrictions = drivers::forwarding_restrictions(firewall, drivers::Engine::Pontoon);
        let restricted = kernel.restrict_forwarding(restrictions).await;
        restricted.context("cannot restrict IP forwarding to containers")?;
        let host_firewall = drivers::host_firewall(firewall, self.firewall_accept);
        kernel.keep_host_firewall(host_firewall).await?;
        Ok(kernel)
    }

    /// Returns the network controller's settings, with supervisors of its side processes.
    pub fn network_config(&self) -> cnm::Config {
        let socket = |name| self.exec_root.join(name);
        let proxy_relay = ProxySupervisor::new(socket("proxy.sock"), self.arguments("relay"));
        let port_relay = || PortSupervisor::start(socket("ports.sock"), self.arguments("relay"));
        let resolvers =
            resolver_process::Supervisor::start(socket("dns.sock"), self.arguments("resolver"));
        cnm::Config {
            proxy_relay: Some(Arc::new(proxy_relay)),
            port_relay: self.userland_proxy.then(|| Arc::new(port_relay()) as _),
            resolvers: Some(Arc::new(resolvers)),
            ..self.networks.clone()
        }
    }

    pub fn supervise_tunnel(&self, socket: &str) -> tunnel::Supervisor {
        tunnel::supervise(self.exec_root.join(socket), self.arguments("tunnel"))
    }

    pub fn tunnels(&self) -> swarm_node::Tunnels {
        swarm_node::Tunnels {
            to_pontoon: Arc::new(self.supervise_tunnel("tunnel.sock")),
            to_docker: Arc::new(self.supervise_tunnel("docker-tunnel.sock")),
        }
    }
}
