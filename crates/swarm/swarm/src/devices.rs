//! Reads the container labels that ask for devices and privileges. The docker CLI drops the stack keys for those.
//!
//! Only the service's spec counts, never an image's labels.

use std::collections::{BTreeMap, BTreeSet};

use raft_store::State;
use swarm_wire::pb;

use crate::ext::ServiceExt as _;
use crate::labels::NODE_DEVICES;
use crate::versions::container;

pub const DEVICES: &str = "pontoon.devices";
pub const PRIVILEGED: &str = "pontoon.privileged";
pub const PID: &str = "pontoon.pid";
pub const SHM_SIZE: &str = "pontoon.shm-size";
pub const LABELS: [&str; 4] = [DEVICES, PRIVILEGED, PID, SHM_SIZE];

#[derive(Debug, PartialEq)]
pub enum Device {
    Path {
        on_host: String,
        in_container: String,
        access: String,
    },
    /// `vendor.com/class=name`
    Cdi(String),
}

impl Device {
    /// Parses the syntax of `--device`.
    fn parse(text: &str) -> Result<Self, String> {
        if !text.starts_with('/')
            && text
                .split_once('=')
                .is_some_and(|(kind, _)| kind.contains('/'))
        {
            return Ok(Self::Cdi(text.into()));
        }
        let is_access = |text: &str| !text.is_empty() && text.chars().all(|c| "rwm".contains(c));
        let (on_host, in_container, access) = match Vec::from_iter(text.split(':'))[..] {
            [path] => (path, path, "rwm"),
            [path, access] if is_access(access) => (path, path, access),
            [path, inside] => (path, inside, "rwm"),
            [path, inside, access] => (path, inside, access),
            _ => ("", "", ""),
        };
        if !on_host.starts_with("/dev/") || !in_container.starts_with('/') || !is_access(access) {
            return Err(format!(
                "invalid device {text:?} in label {DEVICES}: want /dev/NAME[:PATH][:rwm], or a CDI name such as nvidia.com/gpu=all"
            ));
        }
        Ok(Self::Path {
            on_host: on_host.trim_end_matches('/').into(),
            in_container: in_container.into(),
            access: access.into(),
        })
    }

    /// The name under which nodes report it.
    pub fn name(&self) -> &str {
        match self {
            Self::Path { on_host, .. } => on_host,
            Self::Cdi(name) => name,
        }
    }
}

pub fn parse(labels: &BTreeMap<String, String>) -> Result<Vec<Device>, String> {
    let list = labels.get(DEVICES).map_or("", String::as_str);
    let texts = list.split(',').map(str::trim);
    texts
        .filter(|text| !text.is_empty())
        .map(Device::parse)
        .collect()
}

/// The needs of one task spec.
#[derive(PartialEq)]
pub(crate) struct Needs(Option<Vec<Device>>);

impl Needs {
    pub fn of(task: Option<&pb::TaskSpec>) -> Self {
        let labels = container(task).map(|container| &container.labels);
        let labels = labels.filter(|labels| LABELS.iter().any(|label| labels.contains_key(*label)));
        // An invalid label that was stored fails the task, with its cause.
        Self(labels.map(|labels| parse(labels).unwrap_or_default()))
    }

    /// Names what a node lacks. One that reports no devices would ignore all these labels.
    pub fn missing_on(&self, node: &pb::Node) -> Option<String> {
        let wanted = self.0.as_ref()?;
        let Some(present): Option<BTreeSet<String>> = NODE_DEVICES.get(&node.description) else {
            return Some("Pontoon 0.7.0 or later, for a label of the service".into());
        };
        let missing = wanted
            .iter()
            .find(|device| !present.contains(device.name()))?;
        Some(format!("device {}", missing.name()))
    }
}

/// Refuses new needs that no node meets. A global service would lose all its tasks by them.
pub(crate) fn check(state: &State, spec: &pb::ServiceSpec, own: &str) -> Result<(), String> {
    let needs = Needs::of(spec.task.as_ref());
    let stored = state.services.get(own).and_then(|own| own.task_spec());
    if needs == Needs::of(stored) {
        return Ok(());
    }
    let nodes = state.nodes.values();
    // `None`, for a node that lacks nothing, is the least.
    match nodes.map(|node| needs.missing_on(node)).min().flatten() {
        Some(missing) => Err(format!(
            "no node has all that the service asks for: it needs {missing}"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
#[test]
fn devices_have_the_syntax_of_docker_run() {
    let parsed = |text: &str| parse(&[(DEVICES.into(), text.into())].into());
    let path = |on_host: &str, in_container: &str, access: &str| Device::Path {
        on_host: on_host.into(),
        in_container: in_container.into(),
        access: access.into(),
    };
    assert_eq!(
        parsed("/dev/fuse, /dev/dri/:r,/dev/ttyUSB0:/dev/zigbee:rw, nvidia.com/gpu=all").unwrap(),
        [
            path("/dev/fuse", "/dev/fuse", "rwm"),
            path("/dev/dri", "/dev/dri/", "r"),
            path("/dev/ttyUSB0", "/dev/zigbee", "rw"),
            Device::Cdi("nvidia.com/gpu=all".into()),
        ]
    );
    for text in [
        "fuse",
        "/etc/passwd",
        "/dev/a:b",
        "/dev/a:/b:x",
        "/dev/a:/b:r:w",
    ] {
        assert!(parsed(text).unwrap_err().contains(text), "{text}");
    }
}
