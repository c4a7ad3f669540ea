use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use netstate::Ns;
use policy::Labels;
use serde::{Deserialize, Serialize};

use super::attached::AttachedInterface;
use super::endpoint::Endpoint;
use super::port::{Mapping, Publish};
use super::role::Role;

/// Takes the place of a container id for this node's own sandbox in the routing mesh. `docker network inspect` shows this name.
pub const INGRESS_SANDBOX: &str = "ingress-sbox";

/// Which network namespace a container uses (`HostConfig.NetworkMode`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// A namespace of its own.
    #[default]
    Private,
    Host,
    /// That of another container, by id.
    Container(String),
}

/// How a task tells the flows that are routed to its service's address from those to its own.
///
/// Once its namespace has conntrack entries, it must not leave `Marked`: its open flows are in no zone, and would get other ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoutedFlows {
    /// Without conntrack. Two connections collide if a client opens one to each address from the same port.
    #[default]
    Marked,
    /// By conntrack, and by marks for the flows that are older than that.
    MarkedAndTracked,
    /// By conntrack alone. Marks need sysctls that would change what a container's own marks do.
    Tracked,
}

impl RoutedFlows {
    fn is_marked(&self) -> bool {
        *self == Self::Marked
    }
}

/// The label `pontoon.dns`. With the value `host`, a self-managed container's lookups are made from the host.
const DNS_LABEL: &str = "pontoon.dns";

/// A container's settings for its sandbox.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SandboxSpec {
    pub container_id: String,
    /// With a leading slash.
    pub container_name: String,
    pub mode: Mode,
    pub hostname: String,
    pub domainname: String,
    /// The container's directory, where `hosts` and `resolv.conf` are written.
    pub dir: PathBuf,
    pub dns: Vec<String>,
    pub dns_options: Vec<String>,
    pub dns_search: Vec<String>,
    /// The container cannot ask the host's name servers itself, so it has a resolver on the default bridge too. The controller sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut_off_from_nameservers: bool,
    /// `name:ip`
    pub extra_hosts: Vec<String>,
    /// Whether a sysctl of the container disables IPv6 in its namespace.
    #[serde(default)]
    pub ipv6_disabled: bool,
    pub sysctls: BTreeMap<String, String>,
    /// Whether the user has left `nf_conntrack_tcp_be_liberal` unset. Sandboxes of 0.4.0 do not say, so they keep their value.
    #[serde(default)]
    pub may_relax_conntrack: bool,
    /// The names of the sysctls that the user has set, with slashes. No row changes them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub user_sysctls: BTreeSet<String>,
    /// A program in the namespace may change its links, routes, firewall or sysctls. See [`netstate::Row::SelfManaged`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_self_managed: bool,
    #[serde(default, skip_serializing_if = "RoutedFlows::is_marked")]
    pub routed_flows: RoutedFlows,
    pub ports: Vec<Publish>,
    /// Exposed ports: protocol, first and last port.
    #[serde(default)]
    pub exposed: Vec<(String, u16, u16)>,
    /// Interfaces that belong to none of the container's networks.
    #[serde(default)]
    pub interfaces: Vec<AttachedInterface>,
    /// The labels that the user gave the container. Its image's do not count.
    #[serde(default)]
    pub labels: Labels,
    /// The present labels of its service, if it is a task.
    #[serde(default)]
    pub service_labels: Labels,
    /// The services of its Compose project on its networks, whether they run or not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub project_services: BTreeSet<String>,
    /// For the ingress sandbox: whether the port relay leads IPv6 clients to it, if the ingress network has only IPv4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_ipv6_clients: bool,
    /// Its health check has not passed yet, or fails. See [`super::option::PREFER_HEALTHY`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unready: bool,
    #[serde(default, skip_serializing_if = "Role::is_own")]
    pub role: Role,
}

impl SandboxSpec {
    /// The container's name without the slash.
    pub fn name(&self) -> &str {
        self.container_name.trim_start_matches('/')
    }

    /// Its own labels and its service's, which take precedence.
    pub(crate) fn all_labels(&self) -> Labels {
        self.labels
            .clone()
            .into_iter()
            .chain(self.service_labels.clone())
            .collect()
    }

    /// Returns the container's stack or Compose project. Beside Docker, names follow Docker's rules.
    pub(crate) fn project(&self) -> Option<String> {
        let project = policy::stack(&self.labels);
        (self.role.is_own() && !project.is_empty()).then(|| project.to_owned())
    }

    /// Returns the names that belong to its stack or Compose project, also while nothing runs under them.
    pub(crate) fn project_names(&self) -> BTreeSet<String> {
        let of_stack = self.service_labels.get(policy::STACK_NAMES);
        let of_stack = of_stack.into_iter().flat_map(|names| names.split(','));
        let mut names = self.project_services.clone();
        names.extend(of_stack.map(str::to_owned));
        names
    }

    /// Whether its lookups have to obey its own routes and firewall.
    pub(crate) fn lookups_obey_own_routes(&self) -> bool {
        let choice = self
            .service_labels
            .get(DNS_LABEL)
            .or(self.labels.get(DNS_LABEL));
        self.is_self_managed && choice.is_none_or(|choice| choice != "host")
    }

    pub(crate) fn has_policy(&self) -> bool {
        policy::has_policy(&self.labels) || policy::has_policy(&self.service_labels)
    }
}

/// A container's network namespace and its connections to networks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sandbox {
    /// 64 hex digits
    pub id: String,
    pub spec: SandboxSpec,
    /// Whether the container can be found by its names. A task has to be healthy for that.
    pub active: bool,
    pub endpoints: Vec<Endpoint>,
    pub mappings: Vec<Mapping>,
}

impl Sandbox {
    /// Whether this is an ingress sandbox without IPv6, to which the port relay leads IPv6 clients.
    pub(crate) fn relays_ipv6_clients(&self) -> bool {
        let lacks_ipv6 = |e: &Endpoint| !e.is_gateway && e.ipv6.is_none();
        self.spec.takes_ipv6_clients && self.endpoints.iter().any(lacks_ipv6)
    }

    pub fn new(id: String, spec: SandboxSpec) -> Self {
        Self {
            id,
            spec,
            active: false,
            endpoints: Vec::new(),
            mappings: Vec::new(),
        }
    }

    /// See [`Role::HostSide`].
    pub(crate) fn host_side(endpoint: Endpoint) -> Self {
        let spec = SandboxSpec {
            container_id: endpoint.id.clone(),
            role: Role::HostSide,
            ..SandboxSpec::default()
        };
        let mut sandbox = Self::new(endpoint.id.clone(), spec);
        sandbox.endpoints.push(endpoint);
        sandbox
    }

    /// Whether this is the node's own sandbox in the routing mesh, which forwards published ports to tasks.
    pub fn is_ingress(&self) -> bool {
        self.spec.container_id == INGRESS_SANDBOX
    }

    /// The namespace of its interfaces, if it can have any.
    pub fn ns(&self) -> Option<Ns> {
        match self.spec.role {
            Role::Host => Some(Ns::Host),
            Role::HostSide => None,
            _ => (self.spec.mode == Mode::Private).then(|| Ns::Named(format!("{:.12}", self.id))),
        }
    }

    pub(crate) fn has_interface(&self, name: &str) -> bool {
        self.endpoints.iter().any(|e| e.ifname == name)
            || self.spec.interfaces.iter().any(|i| i.name == name)
    }

    pub fn endpoint_on(&self, network: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|e| e.network == network)
    }
}
