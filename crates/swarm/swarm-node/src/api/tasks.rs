//! `docker service ps`, `node ps` and `stack ps`.

use std::sync::Arc;

use engine_types::{Error, Filters, Result, swarm as api};
use swarm_wire::pb;

use super::lookup::{find, matches};
use super::service_status::runtime;
use crate::convert::{self, TASK_STATE};
use crate::node::Cluster;

impl Cluster {
    /// Whether the managers still count a standalone container on the network with this id.
    pub async fn has_attachments(&self, network: &str) -> Result<bool> {
        let view = self.view().await?;
        Ok(view
            .tasks
            .values()
            .any(|task| task.service_id.is_empty() && swarm::holds_network(task, network)))
    }

    pub async fn tasks(&self, filters: &Filters) -> Result<Vec<api::Task>> {
        filters.validate(&[
            "name",
            "id",
            "label",
            "service",
            "node",
            "desired-state",
            "runtime",
            "_up-to-date",
        ])?;
        let view = self.view().await?;
        let ids = |key: &str, resolve: &dyn Fn(&str) -> Result<String>| -> Result<Vec<String>> {
            filters.get(key).iter().map(|v| resolve(v)).collect()
        };
        let services = ids("service", &|v| Ok(find(&view.services, v)?.id.clone()))?;
        let nodes = ids("node", &|v| {
            Ok(find(&view.nodes, &self.node_reference(v))?.id.clone())
        })?;
        let desired: Vec<i32> = filters
            .get("desired-state")
            .iter()
            .map(|v| {
                let invalid = |_| Error::invalid(format!("Invalid desired-state filter: '{v}'"));
                TASK_STATE.value(v).map_err(invalid)
            })
            .collect::<Result<_>>()?;
        // Attachments of standalone containers are tasks, too, but Docker lists them only on request.
        let services_only = ["container".to_owned(), "plugin".to_owned()];
        let runtimes = match filters.get("runtime") {
            [] => &services_only[..],
            given => given,
        };
        let up_to_date = !filters.get("_up-to-date").is_empty();
        let wanted = |t: &pb::Task| {
            matches(t, filters)
                && (nodes.is_empty() || nodes.contains(&t.node_id))
                && (desired.is_empty() || desired.contains(&t.desired_state))
                && runtimes.iter().any(|r| r == runtime(t))
                && (!up_to_date || swarm::is_up_to_date(&view, t))
        };
        let mut tasks: Vec<_> = match (&services[..], &nodes[..]) {
            ([], []) => view.tasks.values().collect(),
            ([], _) => nodes.iter().flat_map(|id| view.node_tasks(id)).collect(),
            _ => services
                .iter()
                .flat_map(|id| view.service_tasks(id))
                .collect(),
        };
        tasks.retain(|t| wanted(t));
        tasks.sort_by_key(|t| &t.id);
        tasks.dedup_by_key(|t| &t.id);
        Ok(tasks.into_iter().map(|t| json(&view, t)).collect())
    }

    pub async fn task(&self, id: &str) -> Result<api::Task> {
        let view = self.view().await?;
        Ok(json(&view, &*find(&view.tasks, id)?))
    }

    pub(crate) async fn find_task(&self, id: &str) -> Result<Arc<pb::Task>> {
        find(&self.view().await?.tasks, id)
    }
}

fn json(view: &raft_store::State, task: &pb::Task) -> api::Task {
    let mut json = convert::task_json(task);
    // `docker service ps` shows a task's error, but not its message.
    if json.status.err.is_empty() {
        json.status.err = swarm::homes::remark(view, task).unwrap_or_default();
    }
    json
}
