//! Checks whether a node is suitable for a task. Order and texts are SwarmKit's.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use swarm_wire::pb;

use super::load::{self, Load};
use super::{generic, policies};
use crate::anywhere::Report;
use crate::constraint::{self, Constraint};
use crate::devices::Needs;
use crate::ext::{NetworkExt, NodeExt, TaskExt};
use crate::images::{Pin, runs_architecture};

/// Each node may report another cause.
const MAX_REASONS: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    NotReady,
    Resources,
    /// With the kind and the name of the first one that is missing.
    Plugin(String),
    /// With what is missing.
    Device(String),
    Network,
    Policy,
    Constraint,
    Platform,
    HostPort,
    MaxReplicas,
    /// With the name of the node.
    OldCopy(String),

    /// With the cause that the node reports.
    Tunnel(String),
}

/// The requirements of one task.
pub struct Filters<'a> {
    task: &'a pb::Task,
    constraints: Vec<Constraint>,
    host_ports: BTreeSet<(i32, u32)>,
    generic: Vec<pb::GenericResource>,
    pin: Option<Pin>,
    devices: Needs,
    /// Docker cannot create one of its networks.
    needs_pontoon: bool,
    /// It is only worked out in a swarm with a node of Docker.
    has_policy: OnceCell<bool>,
}

impl<'a> Filters<'a> {
    pub fn for_task(task: &'a pb::Task) -> Self {
        let placement = task.spec.as_ref().and_then(|spec| spec.placement.as_ref());
        let constraints = placement.map_or(&[][..], |placement| &placement.constraints);
        Self {
            task,
            // Constraints were validated when the service was created.
            constraints: constraint::parse(constraints).unwrap_or_default(),
            host_ports: load::host_ports(task),
            generic: generic::reserved(task),
            pin: Pin::of(task.spec.as_ref()),
            devices: Needs::of(task.spec.as_ref()),
            needs_pontoon: task
                .networks
                .iter()
                .filter_map(|attachment| attachment.network.as_deref())
                .any(NetworkExt::needs_pontoon),
            has_policy: OnceCell::new(),
        }
    }

    /// Returns the first requirement that the node does not meet.
    pub fn refusal(&self, node: &pb::Node, load: &Load) -> Option<Refusal> {
        if !self.ready(node) {
            Some(Refusal::NotReady)
        } else if !self.resources(node, load) {
            Some(Refusal::Resources)
        } else if let Some(plugin) = self.missing_plugin(node) {
            Some(Refusal::Plugin(plugin))
        } else if let Some(device) = self.devices.missing_on(node) {
            Some(Refusal::Device(device))
        } else if self.needs_pontoon && !node.runs_pontoon() {
            Some(Refusal::Network)
        } else if !node.runs_pontoon() && self.has_policy() {
            Some(Refusal::Policy)
        } else if !self.constraints.iter().all(|c| c.matches(node)) {
            Some(Refusal::Constraint)
        } else if !self.platform(node) || !self.pinned_image(node) {
            Some(Refusal::Platform)
        } else if self.host_ports.iter().any(|port| load.has_port(port)) {
            Some(Refusal::HostPort)
        } else if !self.max_replicas(load) {
            Some(Refusal::MaxReplicas)
        } else if self.needs_tunnel() {
            Report::problem_of(node).map(Refusal::Tunnel)
        } else {
            None
        }
    }

    fn has_policy(&self) -> bool {
        !self.task.is_attachment()
            && *self
                .has_policy
                .get_or_init(|| policies::are_enforced(self.task))
    }

    /// The user has chosen the node of a standalone container.
    fn needs_tunnel(&self) -> bool {
        let mut networks = self
            .task
            .networks
            .iter()
            .filter_map(|attachment| attachment.network.as_deref());
        !self.task.is_attachment() && networks.any(|network| network.driver() == "overlay")
    }

    fn ready(&self, node: &pb::Node) -> bool {
        // A node's availability only matters for services, not for attachments of standalone containers.
        node.state() == pb::node_status::State::Ready
            && (self.task.is_attachment()
                || node.availability() == pb::node_spec::Availability::Active)
    }

    fn resources(&self, node: &pb::Node, load: &Load) -> bool {
        let (nano_cpus, memory) = load::reservation(self.task);
        let all = node.description.as_ref().and_then(|d| d.resources.as_ref());
        let (all_cpus, all_memory) = all.map_or((0, 0), |all| (all.nano_cpus, all.memory_bytes));
        (nano_cpus == 0 || nano_cpus <= all_cpus.saturating_sub(load.nano_cpus))
            && (memory == 0 || memory <= all_memory.saturating_sub(load.memory))
            && (self.generic.is_empty()
                || generic::choose(generic::available(node, load.generic()), &self.generic)
                    .is_some())
    }

    /// Checks the drivers for networks, volumes and logs, if the node reports its plugins.
    fn missing_plugin(&self, node: &pb::Node) -> Option<String> {
        let plugins = &node.description.as_ref()?.engine.as_ref()?.plugins;
        let lacks = |kind: &str, name: &str| !name.is_empty() && !has_plugin(plugins, kind, name);
        let attachments = self.task.networks.iter();
        for network in attachments.filter_map(|attachment| attachment.network.as_deref()) {
            if let Some(driver) = &network.driver_state
                && lacks("Network", &driver.name)
            {
                return Some(format!("network driver {}", driver.name));
            }
            // Docker's nodes do not report all IPAM plugins.
            if let Some(ipam) = network.ipam_plugin()
                && network.is_node_local()
                && node.runs_pontoon()
                && ipam.name != "null"
                && lacks("ipamdriver", &ipam.name)
            {
                return Some(format!("IPAM driver {}", ipam.name));
            }
        }
        let spec = self.task.spec.as_ref()?;
        if let Some(pb::task_spec::Runtime::Container(container)) = &spec.runtime {
            let mut drivers = container.mounts.iter().filter_map(volume_driver);
            if let Some(name) = drivers.find(|name| lacks("Volume", name)) {
                return Some(format!("volume driver {name}"));
            }
        }
        let log = spec.log_driver.as_ref().or(self.task.log_driver.as_ref());
        let log = &log?.name;
        let reports_log_drivers = plugins.iter().any(|plugin| plugin.r#type == "Log");
        (log != "none" && reports_log_drivers && lacks("Log", log))
            .then(|| format!("log driver {log}"))
    }

    fn platform(&self, node: &pb::Node) -> bool {
        let placement = self
            .task
            .spec
            .as_ref()
            .and_then(|spec| spec.placement.as_ref());
        let wanted = placement.map_or(&[][..], |placement| &placement.platforms);
        let Some(actual) = node.description.as_ref().and_then(|d| d.platform.as_ref()) else {
            return wanted.is_empty();
        };
        let fits = |wanted: &pb::Platform| {
            let arch = architecture(&wanted.architecture);
            (arch.is_empty() || arch == architecture(&actual.architecture))
                && (wanted.os.is_empty() || wanted.os == actual.os)
        };
        wanted.is_empty() || wanted.iter().any(fits)
    }

    /// Docker's nodes ignore a pin, and run their own image.
    fn pinned_image(&self, node: &pb::Node) -> bool {
        if let Some(pin) = &self.pin
            && let Some(description) = &node.description
            && let Some(platform) = &description.platform
            && crate::engine_stream::is_offered(node).is_some()
        {
            return runs_architecture(&platform.architecture, &pin.architecture);
        }
        true
    }

    fn max_replicas(&self, load: &Load) -> bool {
        let placement = self
            .task
            .spec
            .as_ref()
            .and_then(|spec| spec.placement.as_ref());
        let max = placement.map_or(0, |placement| placement.max_replicas);
        max == 0 || load.service_tasks(&self.task.service_id) < max
    }
}

/// Whether a node's description has a plugin. A name without a tag means `latest`.
pub fn has_plugin(plugins: &[pb::PluginDescription], kind: &str, name: &str) -> bool {
    let mut of_kind = plugins.iter().filter(|plugin| plugin.r#type == kind);
    of_kind.any(|plugin| matches!(plugin.name.strip_prefix(name), Some("" | ":latest")))
}

fn volume_driver(mount: &pb::Mount) -> Option<&str> {
    let volume = mount.r#type() == pb::mount::Type::Volume;
    let driver = mount.volume_options.as_ref()?.driver_config.as_ref()?;
    (volume && !matches!(driver.name.as_str(), "" | "local")).then_some(driver.name.as_str())
}

fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// `no suitable node (2 nodes not available for new tasks; insufficient resources on 1 node)`
pub fn no_suitable_node(refusals: &[Refusal]) -> String {
    match refusals {
        [] => "no suitable node".into(),
        refusals => format!("no suitable node ({})", explain(refusals)),
    }
}

/// Lists the refusals with their numbers, the most frequent one first.
pub fn explain(refusals: &[Refusal]) -> String {
    let mut counts: BTreeMap<&Refusal, usize> = BTreeMap::new();
    for refusal in refusals {
        *counts.entry(refusal).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let texts: Vec<_> = counts
        .into_iter()
        .take(MAX_REASONS)
        .map(|(refusal, count)| refusal.text(count))
        .collect();
    texts.join("; ")
}

impl Refusal {
    fn text(&self, count: usize) -> String {
        let nodes = match count {
            1 => "1 node".to_owned(),
            count => format!("{count} nodes"),
        };
        match self {
            Self::NotReady => format!("{nodes} not available for new tasks"),
            Self::Resources => format!("insufficient resources on {nodes}"),
            Self::Plugin(plugin) => format!("missing plugin on {nodes}: {plugin:.300}"),
            Self::Device(device) => format!("missing on {nodes}: {device:.300}"),
            Self::Network => format!("network that Docker's engine cannot make on {nodes}"),
            Self::Policy => format!("Docker enforces no policy on {nodes}"),
            Self::Constraint => format!("scheduling constraints not satisfied on {nodes}"),
            Self::Platform => format!("unsupported platform on {nodes}"),
            Self::HostPort => format!("host-mode port already in use on {nodes}"),
            Self::Tunnel(cause) => format!("no working tunnel on {nodes}: {cause:.400}"),
            Self::OldCopy(node) => format!(
                "node {node:.100} has a copy of its data that was left behind, and `pontoon swarm release SERVICE --to {node:.100}` goes on with that"
            ),
            Self::MaxReplicas => "max replicas per node limit exceed".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explanation_has_docker_s_text() {
        use Refusal::{MaxReplicas, NotReady, Resources};
        assert_eq!(no_suitable_node(&[]), "no suitable node");
        assert_eq!(
            no_suitable_node(&[Resources, NotReady, NotReady, MaxReplicas]),
            "no suitable node (2 nodes not available for new tasks; insufficient resources on 1 node; \
             max replicas per node limit exceed)"
        );
    }
}
