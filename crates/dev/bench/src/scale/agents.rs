//! The played nodes' agents. They are the real ones, with certificates and sessions of their own; only their tasks run no
//! container, and just announce an endpoint.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use swarm::agent::{self, Agent, Dependencies, Executor, TaskController, TaskError};
use swarm::anywhere::Report;
use swarm::ca::Identity;
use swarm_wire::pb;
use tokio::task::JoinSet;

use super::endpoint::{Endpoint, host_address};
use super::sockets::Running;
use crate::bare_tunnel::key;

/// Nodes that join at the same time. All come from one address, for which a manager has a limit.
const AT_ONCE: usize = 16;

/// What all played nodes share.
#[derive(Default)]
pub struct Stage {
    pub gossip_keys: OnceLock<Vec<Vec<u8>>>,
    /// Must be set before the first task.
    pub crowd: OnceLock<Running>,
}

/// Lets the nodes join. They keep their files below `dir`.
pub async fn join(
    nodes: RangeInclusive<usize>,
    dir: &Path,
    manager: &str,
    token: &str,
    stage: &Arc<Stage>,
) -> Result<Vec<Agent>> {
    let (mut joining, mut agents) = (JoinSet::new(), Vec::new());
    for node in nodes.clone() {
        let (dir, managers, token) = (
            dir.join(node.to_string()),
            vec![manager.to_owned()],
            token.to_owned(),
        );
        let executor = Arc::new(Node {
            node,
            report: Report::new(
                key(node).public()?,
                host_address(node).into(),
                host_address(node).into(),
            ),
            stage: stage.clone(),
        });
        joining.spawn(async move {
            let identity = Identity::request(&dir, &managers, &token, 0, None).await?;
            let config = agent::Config {
                exec_root: None,
                dir,
                managers,
                own_manager: None,
                availability: 0,
            };
            let agent = Agent::start(config, identity, executor).await?;
            agent.status().wait_for(|status| status.connected).await?;
            anyhow::Ok(agent)
        });
        while joining.len() >= AT_ONCE || node == *nodes.end() {
            let Some(agent) = joining.join_next().await else {
                break;
            };
            agents.push(agent?.context("a played node cannot join")?);
        }
    }
    Ok(agents)
}

#[derive(Clone)]
struct Node {
    node: usize,
    report: Report,
    stage: Arc<Stage>,
}

#[async_trait]
impl Executor for Node {
    async fn describe(&self) -> pb::NodeDescription {
        pb::NodeDescription {
            hostname: format!("played{}", self.node),
            engine: Some(pb::EngineDescription {
                labels: [self.report.label()].into(),
                plugins: vec![pb::PluginDescription {
                    r#type: "Network".into(),
                    name: "overlay".into(),
                }],
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    async fn configure(&self, _: &pb::Node) -> bool {
        true
    }

    async fn set_network_bootstrap_keys(&self, keys: Vec<pb::EncryptionKey>) -> bool {
        let keys = keys
            .into_iter()
            .filter(|key| key.subsystem == "networking:gossip");
        self.stage
            .gossip_keys
            .get_or_init(|| keys.map(|key| key.key).collect());
        true
    }

    fn controller(&self, task: Arc<pb::Task>, _: Arc<dyn Dependencies>) -> Box<dyn TaskController> {
        Box::new(Task {
            // Node 0 is the mirror, which has no entries.
            endpoint: endpoint(&task, self.node.max(1)),
            crowd: self.stage.crowd.get().cloned(),
        })
    }
}

fn endpoint(task: &pb::Task, node: usize) -> Option<Endpoint> {
    let without_length = |address: &str| address.split('/').next().map(str::to_owned);
    let address = without_length(task.networks.first()?.addresses.first()?)?;
    Some(Endpoint {
        id: Endpoint::new_id(),
        node,
        address: address.parse().ok()?,
        service: task.service_annotations.as_ref()?.name.clone(),
        service_id: task.service_id.clone(),
        virtual_ip: without_length(&task.endpoint.as_ref()?.virtual_ips.first()?.addr)?,
    })
}

struct Task {
    endpoint: Option<Endpoint>,
    crowd: Option<Running>,
}

#[async_trait]
impl TaskController for Task {
    async fn prepare(&mut self) -> Result<(), TaskError> {
        Ok(())
    }

    async fn start(&mut self) -> Result<(), TaskError> {
        let both = self.crowd.as_ref().zip(self.endpoint.clone());
        let (crowd, endpoint) = both.ok_or_else(|| TaskError::Fatal("no address".into()))?;
        crowd.with(|crowd, now| crowd.add(now, endpoint));
        Ok(())
    }

    async fn wait(&mut self) -> Result<(), TaskError> {
        std::future::pending().await
    }

    async fn shutdown(&mut self) -> Result<(), TaskError> {
        if let Some((crowd, endpoint)) = self.crowd.as_ref().zip(self.endpoint.take()) {
            crowd.with(|crowd, now| crowd.remove(now, &endpoint));
        }
        Ok(())
    }

    async fn remove(&mut self) -> Result<(), TaskError> {
        self.shutdown().await
    }

    async fn container_status(&self) -> Option<pb::ContainerStatus> {
        None
    }

    async fn port_status(&self) -> Option<pb::PortStatus> {
        None
    }
}
