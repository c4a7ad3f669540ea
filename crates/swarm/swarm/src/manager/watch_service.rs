//! The gRPC service `Watch`: tells managers' clients of changes, as this manager applies them.

use std::sync::Arc;

use raft_store::{Change, Commit, Object, Store};
use swarm_wire::pb;
use swarm_wire::pb::WatchActionKind as Action;
use swarm_wire::pb::select_by::By;
use swarm_wire::pb::watch_request::WatchEntry;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Messages that wait for a slow client.
const BUFFER: usize = 16;

pub(super) struct WatchService(pub Store);

#[tonic::async_trait]
impl pb::watch_server::Watch for WatchService {
    type WatchStream = ReceiverStream<Result<pb::WatchMessage, Status>>;

    async fn watch(
        &self,
        request: Request<pb::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let request = request.into_inner();
        if request.resume_from.is_some() {
            return Err(Status::unimplemented(
                "changes are sent from now on only: list the objects, and watch without a version",
            ));
        }
        if request.entries.is_empty() {
            return Err(Status::invalid_argument("no watch entries given"));
        }
        let mut commits = self.0.watch();
        let (sink, stream) = mpsc::channel(BUFFER);
        // The first message is empty: it says that nothing is missed from now on.
        let _ = sink.try_send(Ok(pb::WatchMessage::default()));
        boxed::spawn(async move {
            loop {
                let received = tokio::select! {
                    received = commits.recv() => received,
                    () = sink.closed() => return,
                };
                let message = match received {
                    Ok(commit) => message(&commit, &request),
                    Err(RecvError::Closed) => return,
                    Err(RecvError::Lagged(_)) => Some(Err(Status::out_of_range(
                        "changes were missed: list the objects again",
                    ))),
                };
                let failed = matches!(message, Some(Err(_)));
                if let Some(message) = message
                    && (sink.send(message).await.is_err() || failed)
                {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Returns the changes of a commit that the client wants, if there are any.
fn message(
    commit: &Arc<Commit>,
    request: &pb::WatchRequest,
) -> Option<Result<pb::WatchMessage, Status>> {
    let events = commit.changes.iter().filter_map(|change| {
        let (action, old) = match change {
            Change::Created(_) => (Action::WatchActionCreate, None),
            Change::Updated { old, .. } => (Action::WatchActionUpdate, Some(old)),
            Change::Removed(_) => (Action::WatchActionRemove, None),
        };
        let mut entries = request.entries.iter();
        entries
            .any(|entry| matches(entry, action, change.object()))
            .then(|| pb::watch_message::Event {
                action: action.into(),
                object: Some(to_wire(change.object())),
                old_object: old.filter(|_| request.include_old_object).map(to_wire),
            })
    });
    let events: Vec<_> = events.collect();
    let version = Some(pb::Version {
        index: commit.state.version,
    });
    (!events.is_empty()).then_some(Ok(pb::WatchMessage { events, version }))
}

/// Implements what is the same for all kinds of objects.
macro_rules! for_kinds {
    ($($kind:ident = $name:literal),* $(,)?) => {
        fn to_wire(object: &Object) -> pb::Object {
            use pb::object::Object as Wire;

            let object = match object {
                $(Object::$kind(object) => Wire::$kind(object.as_ref().clone()),)*
            };
            pb::Object { object: Some(object) }
        }

        fn kind(object: &Object) -> &'static str {
            match object { $(Object::$kind(_) => $name),* }
        }
    };
}

for_kinds!(
    Node = "node",
    Service = "service",
    Network = "network",
    Task = "task",
    Cluster = "cluster",
    Secret = "secret",
    Config = "config",
    Resource = "resource",
    Extension = "extension",
    Volume = "volume",
);

/// Whether the entry names this kind, this action and, with all of its filters, this object.
fn matches(entry: &WatchEntry, action: Action, object: &Object) -> bool {
    let of_resource = matches!(object, Object::Resource(resource) if resource.kind == entry.kind);
    (entry.kind == kind(object) || of_resource)
        && entry.action & action as i32 != 0
        && entry.filters.iter().all(|filter| {
            let by = filter.by.as_ref();
            by.is_none_or(|by| selects(by, object))
        })
}

/// A filter that does not apply to a kind of object selects none of them.
fn selects(by: &By, object: &Object) -> bool {
    let annotations = object.annotations();
    let name = annotations.map_or("", |annotations| &annotations.name);
    let has_index = |custom: &pb::SelectByCustom, test: &dyn Fn(&str) -> bool| {
        let mut indices = annotations.iter().flat_map(|a| &a.indices);
        indices.any(|entry| entry.key == custom.index && test(&entry.val))
    };
    let task = match object {
        Object::Task(task) => Some(task),
        _ => None,
    };
    let node_spec = match object {
        Object::Node(node) => node.spec.as_ref(),
        _ => None,
    };
    let spec = match object {
        Object::Service(service) => service.spec.as_ref().and_then(|spec| spec.task.as_ref()),
        Object::Task(task) => task.spec.as_ref(),
        _ => None,
    };
    let container = spec.and_then(|spec| match &spec.runtime {
        Some(pb::task_spec::Runtime::Container(container)) => Some(container),
        _ => None,
    });
    match by {
        By::Id(id) => object.id() == id,
        By::IdPrefix(prefix) => object.id().starts_with(prefix.as_str()),
        By::Name(wanted) => name.eq_ignore_ascii_case(wanted),
        By::NamePrefix(prefix) => name.starts_with(prefix.as_str()),
        By::ServiceId(id) => task.is_some_and(|task| task.service_id == *id),
        By::NodeId(id) => task.is_some_and(|task| task.node_id == *id),
        By::Slot(slot) => {
            task.is_some_and(|task| task.service_id == slot.service_id && task.slot == slot.slot)
        }
        By::DesiredState(state) => task.is_some_and(|task| task.desired_state == *state),
        By::Role(role) => matches!(object, Object::Node(node) if node.role == *role),
        By::Membership(membership) => node_spec.is_some_and(|s| s.membership == *membership),
        By::ReferencedNetworkId(id) => {
            spec.is_some_and(|spec| spec.networks.iter().any(|network| network.target == *id))
        }
        By::ReferencedSecretId(id) => {
            container.is_some_and(|c| c.secrets.iter().any(|secret| secret.secret_id == *id))
        }
        By::ReferencedConfigId(id) => {
            container.is_some_and(|c| c.configs.iter().any(|config| config.config_id == *id))
        }
        By::Kind(kind) => matches!(object, Object::Resource(resource) if resource.kind == *kind),
        By::Custom(custom) => has_index(custom, &|value| value == custom.value),
        By::CustomPrefix(custom) => has_index(custom, &|value| value.starts_with(&custom.value)),
    }
}
