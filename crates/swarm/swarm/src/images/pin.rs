//! The container label that ties a service's image name to an image id. It is part of the task
//! template, so any leader replaces the tasks when it changes, and a rollback restores it.

use std::fmt;

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;

use crate::ext::ServiceExt as _;

pub const LABEL: &str = "pontoon.image";

/// The label's value: these fields, with spaces between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pin {
    pub name: String,
    pub id: String,
    pub architecture: String,
    /// When the image got the name, in milliseconds since 1970.
    pub time: i64,
}

impl Pin {
    /// Ignores a pin for another name: a manager that knows no pins has changed the image since.
    pub fn of_container(container: &pb::ContainerSpec) -> Option<Self> {
        Self::parse(container.labels.get(LABEL)?).filter(|pin| pin.name == container.image)
    }

    fn parse(label: &str) -> Option<Self> {
        let mut fields = label.split(' ');
        let pin = Self {
            name: fields.next()?.to_owned(),
            id: fields.next()?.to_owned(),
            architecture: fields.next()?.to_owned(),
            time: fields.next()?.parse().ok()?,
        };
        let digest = hex::decode(pin.id.strip_prefix("sha256:")?).ok()?;
        (digest.len() == 32).then_some(pin)
    }

    /// Returns `NAME@ID`, unless the name is the id.
    pub fn reference(&self) -> String {
        if self.id.trim_prefix("sha256:") == self.name || self.name.starts_with("sha256:") {
            return self.name.clone();
        }
        format!("{}@{}", self.name, self.id)
    }

    pub fn of(task: Option<&pb::TaskSpec>) -> Option<Self> {
        match task?.runtime.as_ref()? {
            Runtime::Container(container) => Self::of_container(container),
            _ => None,
        }
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} {}",
            self.name, self.id, self.architecture, self.time
        )
    }
}

/// Returns the id of a task's pinned image, or else the image's name.
pub fn image_of(task: Option<&pb::TaskSpec>) -> Option<String> {
    let container = crate::versions::container(task)?;
    Some(Pin::of_container(container).map_or_else(|| container.image.clone(), |pin| pin.id))
}

/// Lists the images that services run or can roll back to, each with its service's name.
pub fn pins_of_services(state: &State) -> impl Iterator<Item = (&str, Pin)> {
    let services = state.services.values();
    let specs = services.flat_map(|service| service.spec.iter().chain(&service.previous_spec));
    specs.filter_map(|spec| Some((spec.name(), Pin::of(spec.task.as_ref())?)))
}

/// Whether a node runs images of an architecture. Nodes use the kernel's names, and images Go's.
pub fn runs_architecture(node: &str, image: &str) -> bool {
    match node {
        "x86_64" => matches!(image, "amd64" | "386"),
        "aarch64" => matches!(image, "arm64" | "arm"),
        "x86" => image == "386",
        "powerpc64" => image == "ppc64le",
        _ => node == image,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_counts_only_with_its_name_and_a_whole_id() {
        let read = |image: &str, label: &str| {
            let container = pb::ContainerSpec {
                image: image.into(),
                labels: [(LABEL.to_owned(), label.to_owned())].into(),
                ..Default::default()
            };
            Pin::of_container(&container).map(|pin| pin.to_string())
        };
        let label = format!("app:1 sha256:{} amd64 7", "a".repeat(64));
        assert_eq!(read("app:1", &label), Some(label.clone()));
        assert_eq!(read("app:1", &format!("{label} more")), Some(label.clone()));
        assert_eq!(read("app:2", &label), None);
        assert_eq!(read("app:1", "app:1 sha256:aa amd64 7"), None);
    }
}
