//! Accessors for the stored objects, because almost every field of their protobuf types is optional.

use ipam::vxlan;
use swarm_wire::pb;
use swarm_wire::pb::ipam_config::AddressFamily;
use swarm_wire::prost_types;

/// `<service>.<slot>.<task>`; tasks of a global service have their node in place of the slot.
pub fn task_name(task: &pb::Task) -> String {
    let service = task.service_annotations.as_ref();
    let service = service.map_or("", |a| a.name.as_str());
    match task.slot {
        0 => format!("{service}.{}.{}", task.node_id, task.id),
        slot => format!("{service}.{slot}.{}", task.id),
    }
}

/// Whether this is an IPv6 config. Docker's managers do not store the family, so the subnet is checked, too.
pub fn is_v6(config: &pb::IpamConfig) -> bool {
    config.subnet.contains(':') || config.family() == AddressFamily::Ipv6
}

/// The service, the number of the replica, and the node of a task that is not a replica.
pub type SlotId = (String, u64, String);

pub trait TaskExt {
    /// The state that the node has reported last.
    fn observed(&self) -> pb::TaskState;
    /// Whether it was completed, has failed, or was shut down.
    fn ended(&self) -> bool;
    /// Whether it has ended, or was shut down before it was assigned to a node.
    fn has_stopped(&self) -> bool;
    /// Whether its desired state is RUNNING or COMPLETE, or an earlier one.
    fn should_run(&self) -> bool;
    /// When it reached its present state.
    fn changed_at(&self) -> Option<prost_types::Timestamp>;
    fn is_attachment(&self) -> bool;
    /// The slot that the task shares with its predecessors and successors.
    fn slot_id(&self) -> SlotId;
    /// The service's name and the slot's number. Like volumes, they stay when a service is removed and created again.
    fn named_slot(&self) -> (&str, u64);
}

/// Whether a task keeps the network with this id from being removed.
pub fn holds_network(task: &pb::Task, id: &str) -> bool {
    let mut planned = task.spec.iter().flat_map(|spec| &spec.networks);
    let mut attached = task
        .networks
        .iter()
        .flat_map(|attachment| &attachment.network);
    let is_on_it =
        planned.any(|config| config.target == id) || attached.any(|network| network.id == id);
    is_on_it && task.should_run() && !task.ended()
}

/// The names of the networks that a service's tasks join. Without any, they are on the default bridge.
pub fn service_networks(state: &raft_store::State, service: &pb::Service) -> Vec<String> {
    let named = service.networks().iter();
    let mut networks = Vec::from_iter(named.filter_map(|one| state.networks.get(&one.target)));
    if service.needs_ingress() {
        networks.extend(state.networks.values().find(|network| network.is_ingress()));
    }
    if networks.is_empty() {
        return vec!["bridge".into()];
    }
    networks
        .iter()
        .map(|network| network.name().into())
        .collect()
}

impl TaskExt for pb::Task {
    fn observed(&self) -> pb::TaskState {
        self.status
            .as_ref()
            .map_or(pb::TaskState::New, pb::TaskStatus::state)
    }

    fn ended(&self) -> bool {
        self.observed() > pb::TaskState::Running
    }

    fn has_stopped(&self) -> bool {
        self.ended() || !self.should_run() && self.observed() < pb::TaskState::Assigned
    }

    fn should_run(&self) -> bool {
        self.desired_state() <= pb::TaskState::Complete
    }

    fn changed_at(&self) -> Option<prost_types::Timestamp> {
        let status = self.status.as_ref()?;
        status.applied_at.or(status.timestamp)
    }

    fn slot_id(&self) -> SlotId {
        let node = if self.slot == 0 {
            self.node_id.as_str()
        } else {
            ""
        };
        (self.service_id.clone(), self.slot, node.to_owned())
    }

    fn named_slot(&self) -> (&str, u64) {
        (
            self.service_annotations.as_ref().map_or("", |a| &a.name),
            self.slot,
        )
    }

    fn is_attachment(&self) -> bool {
        let runtime = self.spec.as_ref().and_then(|spec| spec.runtime.as_ref());
        matches!(runtime, Some(pb::task_spec::Runtime::Attachment(_)))
    }
}

pub trait ServiceExt {
    fn task_spec(&self) -> Option<&pb::TaskSpec>;
    fn name(&self) -> &str;
    fn endpoint_spec(&self) -> Option<&pb::EndpointSpec>;
    /// The networks that its tasks join, without the ingress network.
    fn networks(&self) -> &[pb::NetworkAttachmentConfig];
    /// Whether it publishes a port on the routing mesh.
    fn needs_ingress(&self) -> bool;
}

impl ServiceExt for pb::ServiceSpec {
    fn task_spec(&self) -> Option<&pb::TaskSpec> {
        self.task.as_ref()
    }

    fn name(&self) -> &str {
        self.annotations.as_ref().map_or("", |a| &a.name)
    }

    fn endpoint_spec(&self) -> Option<&pb::EndpointSpec> {
        self.endpoint.as_ref()
    }

    fn networks(&self) -> &[pb::NetworkAttachmentConfig] {
        match &self.task {
            Some(task) if !task.networks.is_empty() => &task.networks,
            _ => &self.networks,
        }
    }

    fn needs_ingress(&self) -> bool {
        self.endpoint
            .iter()
            .flat_map(|endpoint| &endpoint.ports)
            .any(|port| port.publish_mode() == pb::port_config::PublishMode::Ingress)
    }
}

impl ServiceExt for pb::Service {
    fn task_spec(&self) -> Option<&pb::TaskSpec> {
        self.spec.as_ref()?.task_spec()
    }

    fn name(&self) -> &str {
        self.spec.as_ref().map_or("", ServiceExt::name)
    }

    fn endpoint_spec(&self) -> Option<&pb::EndpointSpec> {
        self.spec.as_ref()?.endpoint_spec()
    }

    fn networks(&self) -> &[pb::NetworkAttachmentConfig] {
        self.spec.as_ref().map_or(&[], ServiceExt::networks)
    }

    fn needs_ingress(&self) -> bool {
        self.spec.as_ref().is_some_and(ServiceExt::needs_ingress)
    }
}

pub trait NodeExt {
    fn availability(&self) -> pb::node_spec::Availability;
    fn state(&self) -> pb::node_status::State;
    /// Whether it is down or its daemon is away, so that it stops no task.
    fn is_silent(&self) -> bool;
    /// Whether another task may use the addresses of this one before it has stopped.
    fn forfeits_addresses(&self, task: &pb::Task) -> bool;
    /// Whether it is down or drained, so that its tasks have to move to other nodes.
    fn evicts_tasks(&self) -> bool;
    /// Whether this task of it has to move. A daemon that is away keeps only those that have started.
    fn evicts(&self, task: &pb::Task) -> bool;
    /// Whether its engine is Pontoon, not Docker.
    fn runs_pontoon(&self) -> bool;
    /// Whether its engine can create this network, which must be allocated.
    fn supports(&self, network: &pb::Network) -> bool;
}

impl NodeExt for pb::Node {
    fn availability(&self) -> pb::node_spec::Availability {
        self.spec.as_ref().map_or(
            pb::node_spec::Availability::Active,
            pb::NodeSpec::availability,
        )
    }

    fn state(&self) -> pb::node_status::State {
        self.status
            .as_ref()
            .map_or(pb::node_status::State::Unknown, pb::NodeStatus::state)
    }

    fn is_silent(&self) -> bool {
        use pb::node_status::State;
        matches!(self.state(), State::Down | State::Disconnected)
    }

    fn forfeits_addresses(&self, task: &pb::Task) -> bool {
        self.state() == pb::node_status::State::Down
            || (self.is_silent() && task.observed() < pb::TaskState::Starting)
    }

    fn evicts_tasks(&self) -> bool {
        self.state() == pb::node_status::State::Down
            || self.availability() == pb::node_spec::Availability::Drain
    }

    fn evicts(&self, task: &pb::Task) -> bool {
        let is_away = self.state() == pb::node_status::State::Disconnected;
        // A pending task of a global service has its node already, and waits for it.
        let is_starting =
            (pb::TaskState::Assigned..pb::TaskState::Running).contains(&task.observed());
        self.evicts_tasks() || (is_away && is_starting)
    }

    fn runs_pontoon(&self) -> bool {
        let engine = self.description.as_ref().and_then(|d| d.engine.as_ref());
        engine.is_some_and(|engine| engine.engine_version.contains("+pontoon"))
    }

    fn supports(&self, network: &pb::Network) -> bool {
        self.runs_pontoon() || !network.needs_pontoon()
    }
}

/// Whether nothing has changed that decides which tasks may run on the node. Its addresses change with each network of its tasks.
pub fn takes_same_tasks(old: &pb::Node, new: &pb::Node) -> bool {
    old.spec == new.spec
        && old.status == new.status
        && old.description == new.description
        && old.role == new.role
}

/// The driver that a client of the whole swarm's endpoint has asked for, on the overlay network that it got instead.
pub const REQUESTED_DRIVER_LABEL: &str = "pontoon.requested-driver";

/// Network drivers that all nodes have.
const BUILT_IN_DRIVERS: [&str; 5] = ["overlay", "macvlan", "bridge", "ipvlan", "host"];

pub trait NetworkExt {
    fn name(&self) -> &str;
    fn is_ingress(&self) -> bool;
    /// Its driver, by default `overlay`.
    fn driver(&self) -> &str;
    fn has_driver_plugin(&self) -> bool;
    /// Its IPAM driver, if that is a plugin.
    fn ipam_plugin(&self) -> Option<&pb::Driver>;
    /// The names of its plugins.
    fn plugins(&self) -> Vec<&str>;
    /// Whether the leader needs a plugin to allocate it.
    fn leader_calls_plugin(&self) -> bool;
    /// Whether each node allocates the network's subnet and addresses itself, instead of the managers. For a plugin's network,
    /// that is only known once it has `ipam`.
    fn is_node_local(&self) -> bool;
    fn is_allocated(&self) -> bool;
    /// Whether Docker's engine cannot create it. That engine needs an IPv4 subnet, and a VNI for each subnet.
    fn needs_pontoon(&self) -> bool;
}

impl NetworkExt for pb::Network {
    fn name(&self) -> &str {
        let spec = self.spec.as_ref();
        spec.and_then(|spec| spec.annotations.as_ref())
            .map_or("", |a| &a.name)
    }

    fn is_ingress(&self) -> bool {
        let Some(spec) = &self.spec else {
            return false;
        };
        let legacy = |a: &pb::Annotations| {
            a.name == "ingress" && a.labels.contains_key("com.docker.swarm.internal")
        };
        spec.ingress || spec.annotations.as_ref().is_some_and(legacy)
    }

    fn driver(&self) -> &str {
        let spec = self.spec.as_ref();
        match spec.and_then(|spec| spec.driver_config.as_ref()) {
            Some(driver) if !driver.name.is_empty() => &driver.name,
            _ => "overlay",
        }
    }

    fn has_driver_plugin(&self) -> bool {
        let is_own = |name: &&str| name.eq_ignore_ascii_case(self.driver());
        !BUILT_IN_DRIVERS.iter().any(is_own)
    }

    fn ipam_plugin(&self) -> Option<&pb::Driver> {
        let driver = self.spec.as_ref()?.ipam.as_ref()?.driver.as_ref()?;
        let is_default = driver.name.is_empty() || driver.name.eq_ignore_ascii_case("default");
        (!is_default).then_some(driver)
    }

    fn plugins(&self) -> Vec<&str> {
        let mut names = Vec::from_iter(self.has_driver_plugin().then(|| self.driver()));
        names.extend(self.ipam_plugin().map(|ipam| ipam.name.as_str()));
        names.dedup();
        names
    }

    fn leader_calls_plugin(&self) -> bool {
        self.has_driver_plugin() || (self.ipam_plugin().is_some() && !self.is_node_local())
    }

    fn is_node_local(&self) -> bool {
        if self.driver() == "overlay" {
            return false;
        }
        // Docker's managers, too, name an IPAM driver only if they allocate the addresses.
        let ipam = self.ipam.as_ref().and_then(|ipam| ipam.driver.as_ref());
        ipam.is_none_or(|ipam| ipam.name.is_empty()) || !self.has_driver_plugin()
    }

    fn is_allocated(&self) -> bool {
        self.driver_state.is_some() && self.ipam.is_some()
    }

    fn needs_pontoon(&self) -> bool {
        let (Some(state), Some(ipam)) = (&self.driver_state, &self.ipam) else {
            return false;
        };
        let v4 = ipam.configs.iter().filter(|c| !is_v6(c)).count();
        let vnis = state
            .options
            .get(vxlan::IDS_OPTION)
            .map_or("", String::as_str);
        let lacks_vnis = self.driver() == "overlay" && vnis.split(',').count() < v4;
        !self.is_node_local() && (v4 == 0 || lacks_vnis)
    }
}
