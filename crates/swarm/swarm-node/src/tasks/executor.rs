//! The agent's view of this node: describes it to the managers, applies its settings, and makes a controller for each task.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use cnm::SharedNetwork;
use engine_types::{Error, Result};
use ipnet::IpNet;
use swarm::agent::{Dependencies, Executor, TaskController};
use swarm::anywhere::Directory;
use swarm::ca::Identity;
use swarm::labels::{
    ENGINE_ID, HOST_NETWORKS, IPV6_CLIENTS, KEPT_SWITCH, MANAGER_ACCESS, NODE_DEVICES,
};
use swarm_wire::pb;
use tokio::sync::{mpsc, watch};
use tracing::{error, warn};

use super::attachment::AttachmentTask;
use super::container::ContainerTask;
use super::context::{NodeContext, platform};
use super::{data, leftovers, logs, questions};
use crate::addresses::Addresses;
use crate::anywhere::Claim;
use crate::config::Config;
use crate::convert;
use crate::encryption::tunnel_keys;
use crate::labels::host_access::host_devices;
use crate::peer_exchange::key_ring;

pub struct NodeExecutor {
    pub context: Arc<NodeContext>,
    pub config: Config,
    pub identity: Identity,
    pub addresses: Addresses,
    pub plugins: watch::Receiver<Vec<pb::PluginDescription>>,
}

#[async_trait]
impl Executor for NodeExecutor {
    async fn describe(&self) -> pb::NodeDescription {
        let report = self
            .context
            .anywhere
            .report(&self.identity, &self.addresses)
            .await;
        let kept_switch = self.context.anywhere.kept_switch().await;
        let cdi = self.context.engine.cdi_devices().await;
        let devices = host_devices(cdi.map_or_default(|(names, _)| names));
        let plugin = |r#type: &str, name: &str| pb::PluginDescription {
            r#type: r#type.into(),
            name: name.into(),
        };
        let drivers = self.context.networks.built_in_drivers();
        let mut plugins: Vec<_> = drivers.iter().map(|n| plugin("Network", n)).collect();
        plugins.extend(engine::LOG_DRIVERS.iter().map(|n| plugin("Log", n)));
        plugins.push(plugin("Volume", "local"));
        plugins.extend(self.plugins.borrow().iter().cloned());
        plugins.sort_by(|a, b| (&a.r#type, &a.name).cmp(&(&b.r#type, &b.name)));
        let labels = self.config.engine_labels.load();
        let labels = labels.iter();
        let is_open = self.config.manager_access;
        let host_networks = self.context.networks.host_networks();
        pb::NodeDescription {
            hostname: cnm::host_name(),
            platform: Some(platform()),
            resources: Some(pb::Resources {
                nano_cpus: std::thread::available_parallelism()
                    .map_or(1, |n| i64::try_from(n.get()).unwrap_or(1))
                    * 1_000_000_000,
                memory_bytes: memory_bytes(),
                generic: convert::generic_pb(self.config.generic_resources.clone()),
            }),
            engine: Some(pb::EngineDescription {
                engine_version: self.config.engine_version.clone(),
                labels: labels
                    .map(|l| l.split_once('=').unwrap_or((l.as_str(), "")))
                    .map(|(k, v)| (k.to_owned(), v.to_owned()))
                    .chain([
                        HOST_NETWORKS.with(&host_networks),
                        MANAGER_ACCESS.with(&is_open),
                        ENGINE_ID.with(&self.config.engine_id),
                        NODE_DEVICES.with(&devices),
                        report.label(),
                    ])
                    .chain(kept_switch.map(|switch| KEPT_SWITCH.with(&switch)))
                    .collect(),
                plugins,
            }),
            tls_info: None,
            fips: false,
            csi_info: Vec::new(),
        }
    }

    async fn description_changed(&self) {
        let mut plugins = self.plugins.clone();
        plugins.mark_unchanged();
        tokio::select! {
            () = self.context.anywhere.reach.changed.notified() => {}
            Ok(()) = plugins.changed() => {}
        }
    }

    async fn set_directory(&self, directory: Arc<Directory>) {
        self.context.anywhere.clone().set_directory(directory).await;
    }

    async fn session_failed(&self, is_clone: bool) {
        self.context
            .anywhere
            .set_claim(is_clone.then_some(Claim::Refused))
            .await;
    }

    fn tunnel_socket(&self) -> Option<tokio::net::TcpSocket> {
        self.context.anywhere.tcp_socket()
    }

    async fn configure(&self, node: &pb::Node) -> bool {
        self.context.anywhere.set_claim(Some(Claim::Granted)).await;
        self.context.set_vxlan_port(node.vxlanudp_port);
        self.context
            .anywhere
            .set_vxlan_port(node.vxlanudp_port)
            .await;
        let joined = match ingress_attachment(node) {
            Ok(ingress) => self.context.networks.set_ingress(ingress).await,
            Err(e) => Err(e),
        };
        if let Err(e) = &joined {
            error!(error = %e, "cannot join the ingress network: published ports are unavailable on this node");
        }
        let is_open = IPV6_CLIENTS.get(&node.spec) == Some(true);
        let switched = self.context.networks.set_ipv6_clients(is_open).await;
        if let Err(error) = &switched {
            error!(%error, is_open, "cannot switch the services' ports for IPv6 clients");
        }
        joined.is_ok() && switched.is_ok()
    }

    async fn set_network_bootstrap_keys(&self, keys: Vec<pb::EncryptionKey>) -> bool {
        let tunnel_keys = tunnel_keys(&keys);
        self.context.tunnel_keys.send_replace(tunnel_keys.clone());
        self.config
            .stand_in
            .set_tunnel_keys(serde_json::json!(tunnel_keys), &self.context.networks)
            .await;
        let ring = key_ring(&keys);
        if ring.is_empty() {
            return true;
        }
        let started = self.context.anywhere.set_gossip_keys(ring).await;
        if let Err(e) = &started {
            warn!(error = %e, "cannot start gossip, so overlay networks do not reach other nodes: trying again");
        }
        started.is_ok()
    }

    async fn claims(&self) -> Vec<pb::DataClaim> {
        match self.context.ledger.read().await {
            Ok(entries) => entries.wire_claims(),
            Err(error) => {
                error!(%error, "cannot tell the leader which data this node has");
                Vec::new()
            }
        }
    }

    async fn assigned(&self, task: &pb::Task) {
        let claims = data::claims(task);
        if !claims.is_empty() {
            let ledger = self.context.ledger.clone();
            let id = task.id.clone();
            // A disk that stalls must not hold up the other tasks.
            boxed::spawn(async move {
                if let Err(error) = ledger.change(|entries| entries.add_claims(claims)).await {
                    warn!(task = id, %error, "failed to record the generation of a task's data");
                }
            });
        }
        if let Some(service) = task
            .service_annotations
            .as_ref()
            .filter(|service| !service.name.is_empty())
        {
            let labels = Some(service.labels.clone());
            self.context
                .networks
                .set_service_labels(&swarm::task_name(task), labels)
                .await;
            if self.context.networks.cannot_enforce(&service.labels)
                && let Ok(id) = self.context.engine.resolve(&swarm::task_name(task))
            {
                warn!(
                    task = task.id,
                    "stopping a task, because policies need eBPF"
                );
                let engine = self.context.engine.clone();
                boxed::spawn(async move { engine.stop(&id, None, None).await });
            }
        }
    }

    async fn stop_other_tasks(&self, known: &BTreeSet<String>) {
        let stopped = leftovers::stop_others(&self.context.engine, &self.config.exec_root, known);
        if let Err(error) = stopped.await {
            error!(%error, "cannot look for the containers of unknown tasks");
        }
    }

    async fn readiness(&self) -> Vec<u8> {
        serde_json::to_vec(&questions::readiness(&self.context).await).unwrap_or_default()
    }

    fn controller(
        &self,
        task: Arc<pb::Task>,
        dependencies: Arc<dyn Dependencies>,
    ) -> Box<dyn TaskController> {
        let runtime = task.spec.as_ref().and_then(|s| s.runtime.as_ref());
        let context = self.context.clone();
        match runtime {
            Some(pb::task_spec::Runtime::Attachment(_)) => {
                Box::new(AttachmentTask { task, context })
            }
            _ => Box::new(ContainerTask::new(task, dependencies, context)),
        }
    }

    async fn logs(
        &self,
        task_id: &str,
        options: pb::LogSubscriptionOptions,
    ) -> Option<mpsc::Receiver<pb::LogMessage>> {
        let engine = self.context.engine.clone();
        Some(logs::follow_task(engine, task_id, options))
    }
}

/// The ingress network and this node's addresses on it; `None` while the managers have not attached the node.
fn ingress_attachment(node: &pb::Node) -> Result<Option<(SharedNetwork, Vec<IpNet>)>> {
    let ingress = node.attachments.iter().find_map(|a| {
        let network = a.network.as_deref()?;
        let is_ingress = network.spec.as_ref().is_some_and(|s| s.ingress);
        (is_ingress && !a.addresses.is_empty()).then_some((network, &a.addresses))
    });
    let Some((network, addresses)) = ingress else {
        return Ok(None);
    };
    let parse = |address: &String| {
        let bad = |_| {
            Error::invalid(format!(
                "invalid address of this node on the ingress network: \"{address}\""
            ))
        };
        address.parse().map_err(bad)
    };
    let addresses = addresses.iter().map(parse).collect::<Result<_>>()?;
    let network = convert::swarm_network(network, node.vxlanudp_port)?;
    Ok(Some((network, addresses)))
}

fn memory_bytes() -> i64 {
    let info = rustix::system::sysinfo();
    i64::try_from(info.totalram as u64 * u64::from(info.mem_unit)).unwrap_or(i64::MAX)
}
