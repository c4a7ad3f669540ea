//! Flows and diagnoses from all nodes of a swarm.

use std::collections::BTreeMap;
use std::time::Duration;

use engine_types::pontoon::Explanation;
use engine_types::traffic::{Period, Traffic};
use engine_types::{Error, Result};
use swarm_wire::pb;

use super::engines::is_down;
use crate::node::Cluster;
use crate::tasks::Question;

/// How long nodes may take. The first question makes them attach a policy filter to each container.
/// The kernel's verifier takes about half a second for each network.
const TRAFFIC_TIMEOUT: Duration = Duration::from_secs(15);
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(30);

impl Cluster {
    /// The traffic of a period: on a manager that of the whole swarm, elsewhere this host's.
    pub async fn traffic(&self, period: Period) -> Result<Traffic> {
        let own = self.node.networks.traffic(period).await?;
        let (Ok(_), Some(member)) = (self.manager(), self.node.member()) else {
            return Ok(Traffic {
                is_from_worker: self.node.member().is_some(),
                ..flows::merge([own])
            });
        };
        let mut silent = self.node_names().await?;
        silent.remove(&member.identity.node_id);
        // The connection of a node that is down may linger, and would hold up each report.
        let view = self.manager()?.view();
        let mut asked = Vec::from_iter(silent.keys().cloned());
        asked.retain(|id| view.nodes.get(id).is_some_and(|node| !is_down(node)));
        let answers = self
            .ask::<Traffic>(asked, &Question::Traffic(period), TRAFFIC_TIMEOUT)
            .await?;
        let mut reports = vec![own];
        for (node, answer) in answers {
            if let Ok(report) = answer {
                silent.remove(&node);
                reports.push(report);
            }
        }
        reports.push(Traffic {
            silent: silent.into_values().collect(),
            ..Traffic::default()
        });
        Ok(flows::merge(reports))
    }

    /// Runs a diagnosis on the node with this host name or id. Only a manager can ask another node.
    pub async fn explain(
        &self,
        node: &str,
        from: &str,
        to: &str,
        port: Option<&str>,
    ) -> Result<Explanation> {
        if rustix::system::uname().nodename().to_bytes() == node.as_bytes()
            || self.node_reference("self") == node
        {
            return self.node.engine.explain(from, to, port).await;
        }
        let mut nodes = self.node_names().await?;
        if nodes.values().any(|name| name == node) {
            nodes.retain(|_, name| name == node);
        } else {
            let id = self.node_reference(node);
            let id = super::lookup::find(&self.view().await?.nodes, &id)?
                .id
                .clone();
            nodes.retain(|known, _| *known == id);
        }
        let question = Question::Explain {
            from: from.into(),
            to: to.into(),
            port: port.map(Into::into),
        };
        // A host that has joined again is there twice.
        let answers = self
            .ask(nodes.into_keys().collect(), &question, EXPLAIN_TIMEOUT)
            .await?;
        let answer = answers.into_values().min_by_key(Result::is_err);
        let silent = || {
            Error::unavailable(format!(
                "node {node} does not answer: it is unknown or down, refuses, or runs Docker"
            ))
        };
        answer.ok_or_else(silent)?.map_err(Error::invalid)
    }

    /// Host names by id.
    pub(super) async fn node_names(&self) -> Result<BTreeMap<String, String>> {
        let name = |node: &pb::Node| {
            node.description
                .as_ref()
                .map_or(&node.id, |d| &d.hostname)
                .clone()
        };
        Ok(self
            .view()
            .await?
            .nodes
            .values()
            .map(|node| (node.id.clone(), name(node)))
            .collect())
    }
}
