//! The mode of a service and the runtime of a task, as filters name them.

use swarm_wire::pb;

pub fn mode(service: &pb::Service) -> &'static str {
    use pb::service_spec::Mode;
    match service.spec.as_ref().and_then(|s| s.mode.as_ref()) {
        Some(Mode::Global(_)) => "global",
        Some(Mode::ReplicatedJob(_)) => "replicated-job",
        Some(Mode::GlobalJob(_)) => "global-job",
        Some(Mode::Replicated(_)) | None => "replicated",
    }
}

pub fn runtime(task: &pb::Task) -> &'static str {
    match task.spec.as_ref().and_then(|s| s.runtime.as_ref()) {
        Some(pb::task_spec::Runtime::Attachment(_)) => "attachment",
        Some(pb::task_spec::Runtime::Generic(_)) => "plugin",
        _ => "container",
    }
}
