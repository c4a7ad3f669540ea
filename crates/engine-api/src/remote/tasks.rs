//! On a manager, requests about a container that is not here go to the node of the task of that name.

use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use engine_types::container::ExecCreateResponse;
use engine_types::swarm::Task;
use engine_types::{Error, ErrorKind};
use serde_json::{Map, Value, json};
use swarm_node::Asker;
use swarm_node::remote::read_json;

use super::nodes::Nodes;
use crate::backend::Api;
use crate::reply::{Reply, created, ok};

/// The requests that reach a task. Only the swarm starts, changes and removes its container.
const ACTIONS: [&str; 13] = [
    "archive",
    "attach",
    "attach/ws",
    "changes",
    "exec",
    "export",
    "json",
    "kill",
    "logs",
    "resize",
    "stats",
    "top",
    "wait",
];

pub async fn reach_tasks(
    State(api): State<Api>,
    nodes: Nodes,
    request: Request,
    next: Next,
) -> Reply {
    // A manager's request is about this node alone.
    if request.extensions().get::<Asker>().is_some() {
        return Ok(next.run(request).await);
    }
    let uri = request.uri().clone();
    let query = uri.query().map_or_default(|query| format!("?{query}"));
    let is_unknown = |reference| {
        let local = api.backend.engine.resolve(reference);
        local.is_err_and(|error| error.kind == ErrorKind::NotFound)
    };
    let parts = Vec::from_iter(uri.path().splitn(4, '/'));
    // docker-py escapes the id.
    if let ["", "exec", id, action] = parts[..]
        && let Some((id, node_id)) = id.split_once('@').or_else(|| id.split_once("%40"))
    {
        if action == "json" && api.cut_streams.take(&format!("/exec/{id}/start")) {
            let message = "the connection to the node broke: output is missing, and the command may still run";
            return Err(Error::unavailable(message).into());
        }
        let target = format!("/exec/{id}/{action}{query}");
        return Ok(nodes.forward(node_id, &target, request).await?);
    }
    if let ["", "containers", reference, action] = parts[..]
        && ACTIONS.contains(&action)
        && is_unknown(reference)
        && let Some(container) = api.backend.cluster.task_container(reference)?
    {
        let node_id = &container.node_id;
        let target = format!("/containers/{}/{action}{query}", container.name);
        if action == "exec" {
            return nodes.create_exec(node_id, &target, request).await;
        }
        if action == "json"
            && let Some(task) = container.inspected_task(reference)?
        {
            return inspect_task(task, nodes.ask(node_id, Method::GET, &target).await?);
        }
        return Ok(nodes.forward(node_id, &target, request).await?);
    }
    Ok(next.run(request).await)
}

/// Answers with the fields of a task and of its container, whose full names are the same.
/// `docker exec` needs the container's. `docker inspect` sends the same request, and scripts read either.
pub fn inspect_task(task: &Task, container: Value) -> Reply {
    let container: Map<String, Value> = serde_json::from_value(container).map_err(Error::system)?;
    let mut both = json!(task);
    // Templates fail on a key that is left out.
    both["Slot"] = json!(task.slot);
    both["Status"]["Err"] = json!(task.status.err);
    both["NetworksAttachments"] = json!(task.networks_attachments.as_deref().unwrap_or_default());
    // Go takes both `ID` and `Id` for the container's id, and keeps the later one.
    for (key, value) in container {
        both[key] = value;
    }
    ok(&both)
}

impl Nodes {
    /// Adds the node to the id of the new exec, so that any manager finds it again.
    pub async fn create_exec(&self, node_id: &str, target: &str, request: Request) -> Reply {
        let exec: ExecCreateResponse =
            read_json(self.send(node_id, target, request).await?).await?;
        let id = format!("{}@{node_id}", exec.id);
        created(&ExecCreateResponse { id })
    }
}
