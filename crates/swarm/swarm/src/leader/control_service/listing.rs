//! Looks up objects for `Control`, with SwarmKit's filters and errors. An empty filter matches everything.

use std::collections::BTreeMap;

use raft_store::{Objects, State};
use swarm_wire::pb;
use tonic::Status;

use crate::ext::task_name;

pub trait Named: Clone {
    const KIND: &'static str;
    fn id(&self) -> &str;
    fn annotations(&self) -> Option<&pb::Annotations>;

    fn matches(&self, names: &[String], name_prefixes: &[String], id_prefixes: &[String]) -> bool {
        let name = self.annotations().map_or("", |a| a.name.as_str());
        any(names, |wanted| name == wanted)
            && any(name_prefixes, |prefix| name.starts_with(prefix.as_str()))
            && any(id_prefixes, |prefix| self.id().starts_with(prefix.as_str()))
    }

    fn has_labels(&self, wanted: &BTreeMap<String, String>) -> bool {
        has_labels(self.annotations().map(|a| &a.labels), wanted)
    }
}

macro_rules! named {
    ($($object:ident = $kind:literal),* $(,)?) => {
        $(impl Named for pb::$object {
            const KIND: &'static str = $kind;
            fn id(&self) -> &str {
                &self.id
            }
            fn annotations(&self) -> Option<&pb::Annotations> {
                self.spec.as_ref()?.annotations.as_ref()
            }
        })*
    };
}
named!(
    Node = "node",
    Service = "service",
    Network = "network",
    Cluster = "cluster",
    Secret = "secret",
    Config = "config",
    Volume = "volume",
);

macro_rules! named_directly {
    ($($object:ident.$annotations:ident = $kind:literal),* $(,)?) => {
        $(impl Named for pb::$object {
            const KIND: &'static str = $kind;
            fn id(&self) -> &str {
                &self.id
            }
            fn annotations(&self) -> Option<&pb::Annotations> {
                self.$annotations.as_ref()
            }
        })*
    };
}
named_directly!(
    Task.service_annotations = "task",
    Resource.annotations = "resource",
    Extension.annotations = "extension",
);

pub fn find<T: Named>(objects: &Objects<T>, id: &str) -> Result<T, Status> {
    if id.is_empty() {
        return Err(Status::invalid_argument("InvalidArgument"));
    }
    let object = objects.get(id).map(|object| object.as_ref().clone());
    object.ok_or_else(|| Status::not_found(format!("{} {id} not found", T::KIND)))
}

fn any<T>(wanted: &[T], test: impl Fn(&T) -> bool) -> bool {
    wanted.is_empty() || wanted.iter().any(test)
}

/// A wanted label without a value matches any value.
fn has_labels(
    labels: Option<&BTreeMap<String, String>>,
    wanted: &BTreeMap<String, String>,
) -> bool {
    wanted.iter().all(|(key, value)| {
        let found = labels.and_then(|labels| labels.get(key));
        found.is_some_and(|found| value.is_empty() || found == value)
    })
}

pub fn node_matches(node: &pb::Node, filters: &pb::list_nodes_request::Filters) -> bool {
    let description = node.description.as_ref();
    let hostname = description.map_or("", |description| description.hostname.as_str());
    let engine = description.and_then(|description| description.engine.as_ref());
    let spec = node.spec.clone().unwrap_or_default();
    any(&filters.names, |name| hostname == name)
        && any(&filters.name_prefixes, |prefix| {
            hostname.starts_with(prefix.as_str())
        })
        && any(&filters.id_prefixes, |prefix| {
            node.id.starts_with(prefix.as_str())
        })
        && any(&filters.roles, |role| node.role == *role)
        && any(&filters.memberships, |membership| {
            spec.membership == *membership
        })
        && has_labels(engine.map(|engine| &engine.labels), &filters.labels)
        && node.has_labels(&filters.node_labels)
}

pub struct ListTasks(pub pb::list_tasks_request::Filters);

impl ListTasks {
    pub fn apply(&self, state: &State) -> Vec<pb::Task> {
        // Most callers ask for the tasks of one service or node.
        let candidates: Vec<_> = match (&*self.0.service_ids, &*self.0.node_ids) {
            ([service], _) => state.service_tasks(service).collect(),
            (_, [node]) => state.node_tasks(node).collect(),
            _ => state.tasks.values().collect(),
        };
        let wanted = candidates
            .into_iter()
            .filter(|task| self.matches(state, task));
        wanted.map(|task| task.as_ref().clone()).collect()
    }

    fn matches(&self, state: &State, task: &pb::Task) -> bool {
        let filters = &self.0;
        let name = task_name(task);
        any(&filters.names, |wanted| name == *wanted)
            && any(&filters.name_prefixes, |prefix| {
                name.starts_with(prefix.as_str())
            })
            && any(&filters.id_prefixes, |prefix| {
                task.id.starts_with(prefix.as_str())
            })
            && any(&filters.service_ids, |id| task.service_id == *id)
            && any(&filters.node_ids, |id| task.node_id == *id)
            && any(&filters.desired_states, |s| task.desired_state == *s)
            && any(&filters.runtimes, |wanted| runtime(task) == wanted)
            && task.has_labels(&filters.labels)
            && (!filters.up_to_date || crate::is_up_to_date(state, task))
    }
}

fn runtime(task: &pb::Task) -> &str {
    use pb::task_spec::Runtime;

    match task.spec.as_ref().and_then(|spec| spec.runtime.as_ref()) {
        Some(Runtime::Attachment(_)) => "attachment",
        Some(Runtime::Generic(generic)) => &generic.kind,
        _ => "container",
    }
}
