//! Numbers about this node's swarm, for monitoring.

use std::collections::BTreeMap;

use engine_types::pontoon::ScheduledJob;

use crate::api::scheduled_jobs;
use crate::convert::{NODE_STATE, Names, TASK_STATE};
use crate::node::Cluster;

pub struct Metrics {
    pub cluster_id: String,
    pub node_id: String,
    pub gossip: Option<gossip::Stats>,
    /// Only on a manager.
    pub objects: Option<Objects>,
}

/// Numbers of the managers' objects; nodes and tasks by state.
pub struct Objects {
    pub nodes: BTreeMap<&'static str, usize>,
    pub tasks: BTreeMap<&'static str, usize>,
    pub services: usize,
    pub networks: usize,
    pub secrets: usize,
    pub configs: usize,
    pub scheduled_jobs: Vec<ScheduledJob>,
    /// Whether this manager leads.
    pub leader: bool,
}

impl Cluster {
    /// `None` while this node is not in a swarm.
    pub async fn metrics(&self) -> Option<Metrics> {
        let member = self.node.member()?;
        let agent = {
            let gossip = member.context.gossip.lock().await;
            gossip.as_ref().map(|gossip| gossip.agent.clone())
        };
        let objects = self.manager().ok().map(|manager| {
            let view = manager.view();
            let nodes = view.nodes.values().map(|n| n.status.as_ref());
            let tasks = view.tasks.values().map(|t| t.status.as_ref());
            Objects {
                nodes: by_state(&NODE_STATE, nodes.map(|s| s.map_or(0, |s| s.state))),
                tasks: by_state(&TASK_STATE, tasks.map(|s| s.map_or(0, |s| s.state))),
                services: view.services.len(),
                networks: view.networks.len(),
                secrets: view.secrets.len(),
                configs: view.configs.len(),
                scheduled_jobs: scheduled_jobs(&view),
                leader: manager.store().status().borrow().leads,
            }
        });
        Some(Metrics {
            cluster_id: member.identity.cluster_id.clone(),
            node_id: member.identity.node_id.clone(),
            gossip: agent.map(|agent| agent.stats()),
            objects,
        })
    }
}

fn by_state(names: &Names, states: impl Iterator<Item = i32>) -> BTreeMap<&'static str, usize> {
    let mut counts: BTreeMap<_, _> = names.words().map(|word| (word, 0)).collect();
    for state in states {
        *counts.entry(names.static_word(state)).or_default() += 1;
    }
    counts
}
