//! A container's sandbox (its network namespace), which exists while the container runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Instant;

use cnm::model::{Mode, RoutedFlows, SandboxSpec};
use cnm::{ConnectRequest, SandboxInfo};
use engine_types::container::HostConfig;
use engine_types::{Error, PortSet, Result};

use super::reference::explain;
use crate::engine::{Engine, Inner};
use crate::metrics::Action;
use crate::model::legacy_link;
use crate::model::record::{NetworkMode, Record};
use crate::spec::namespaces::sysctls_before_links;
use crate::spec::security::may_change_network;
use crate::state::container::Container;

impl Inner {
    /// Lists the services of a container's Compose project that have a container on one of its networks.
    fn project_services(&self, own: &Record) -> BTreeSet<String> {
        let project =
            |record: &Record| Some(policy::stack(record.config.labels.as_ref()?).to_owned());
        let Some(own_project) = project(own).filter(|name| !name.is_empty() && !own.managed) else {
            return BTreeSet::new();
        };
        let service = |other: &Record| {
            let name = other.config.labels.as_ref()?.get(policy::COMPOSE_SERVICE)?;
            let mut shared = other
                .networks
                .iter()
                .filter(|(network, _)| own.networks.contains_key(*network));
            // A container of `compose run` lacks the alias.
            let is_reached = shared.any(|(_, request)| {
                request
                    .settings
                    .aliases
                    .iter()
                    .flatten()
                    .any(|alias| alias == name)
            });
            (is_reached && project(other)? == own_project).then(|| name.to_lowercase())
        };
        let containers = self.containers.all();
        containers
            .iter()
            .filter_map(|other| other.with(service))
            .collect()
    }

    /// Creates the sandbox and connects it to all networks in the record. On failure, nothing is left.
    pub async fn create_sandbox(&self, container: &Container) -> Result<SandboxInfo> {
        let begin = Instant::now();
        let record = container.record();
        let owner = self.network_owner(&container.id);
        let mut spec = sandbox_spec(&container.id, owner, &record, self.data_dir(&container.id))?;
        spec.project_services = self.project_services(&record);
        let sandbox = self
            .networks
            .sandbox_create(spec)
            .await
            .map_err(with_context)?;
        for (name, request) in &record.networks {
            let request = match name.as_str() {
                // Without a default bridge, the container only has a loopback interface.
                "bridge" if self.networks.default_network() != "bridge" => continue,
                "bridge" => with_links(request, &record),
                _ => request.clone(),
            };
            let network = request.network.clone();
            match self.connect(&container.id, request).await {
                Ok(id) => container.change(|record| record.remember_network(name, &id)),
                Err(mut error) => {
                    // Another container may have got one of these ports after a reboot.
                    if !record.state.held {
                        container.change(|record| record.former_ports = None);
                    }
                    self.remove_sandbox(&container.id).await;
                    if !record.managed {
                        error = explain(error, &record.name, name, &network);
                    }
                    return Err(with_context(error));
                }
            }
        }
        if let Err(error) = self
            .leave_network_to(&container.id, &record.host_config)
            .await
        {
            self.remove_sandbox(&container.id).await;
            return Err(with_context(error));
        }
        self.metrics.record(Action::Network("allocate"), begin);
        Ok(sandbox)
    }

    /// Stops the repairs in the container's network namespace, which may be another's, if a process with these settings may change it.
    pub async fn leave_network_to(&self, id: &str, settings: &HostConfig) -> Result<()> {
        if may_change_network(settings) {
            self.networks.leave_to_container(id).await?;
        }
        Ok(())
    }

    /// Moves the running containers of the default bridge into its new subnet. They keep running.
    pub async fn renumber_default_bridge(&self) {
        let mut moving = Vec::new();
        for container in self.containers.all() {
            let (id, record) = (container.id.clone(), container.record());
            if let Some(request) = record.networks.get("bridge")
                && container.process().is_some()
            {
                let request = with_links(request, &record);
                match self.networks.disconnect(&id, "bridge", true).await {
                    Ok(()) => moving.push((record.state.started_at, id, request)),
                    Err(error) => tracing::warn!(id, %error, "cannot leave the previous subnet"),
                }
            }
        }
        if let Err(error) = self.networks.renew_default_bridge().await {
            tracing::error!(%error, "cannot give the default bridge its leased subnet");
        }
        // The target of a `--link` comes first.
        moving.sort_by(|a, b| a.0.cmp(&b.0));
        for (_, id, request) in moving {
            match self.connect(&id, request).await {
                Ok(_) => tracing::info!(id, "moved the container into the leased subnet"),
                Err(error) => {
                    tracing::warn!(id, %error, "cannot move the container into the leased subnet: restart it");
                }
            }
        }
    }

    /// Returns the id of the network.
    pub async fn connect(&self, id: &str, mut request: ConnectRequest) -> Result<String> {
        let begin = Instant::now();
        if !request.preallocated && !cnm::model::is_predefined(&request.network) {
            request.spared = self.fixed_addresses();
        }
        let network = self.networks.connect(id, request).await?;
        self.metrics.record(Action::Network("connect"), begin);
        Ok(network)
    }

    /// Lists the addresses that users have chosen for this host's containers, on any network.
    fn fixed_addresses(&self) -> Vec<IpAddr> {
        let mut fixed = Vec::new();
        for container in self.containers.all() {
            container.with(|record| {
                let own = record.networks.values().filter(|own| !own.preallocated);
                for config in own.filter_map(|own| own.settings.ipam_config.as_ref()) {
                    fixed.extend(config.ipv4_address.get());
                    fixed.extend(config.ipv6_address.get());
                }
            });
        }
        fixed
    }

    /// For `NetworkMode` `container:<name>`: finds the other container, which may be newer than this one, and takes over its host
    /// name. If it is missing, that is a system error: on "not found", the docker CLI would pull the image.
    pub fn resolve_network_mode(&self, container: &Container) -> Result<()> {
        let mode = container.with(|record| record.host_config.network_mode.clone());
        let Some(name) = mode.strip_prefix("container:") else {
            return Ok(());
        };
        let other = self.containers.find(name).map_err(|error| {
            Error::system(error).context("joining network namespace of container")
        })?;
        if other.id == container.id {
            return Err(Error::system("cannot join own network namespace"));
        }
        if other.with(|record| record.state.restarting) {
            return Err(Error::conflict(format!(
                "cannot join network namespace of container: Container {name} is restarting, wait until the container is \
                 running"
            )));
        }
        if other.process().is_none() {
            let (name, status) = other.with(|r| (r.name.clone(), r.state.status()));
            return Err(Error::conflict(format!(
                "cannot join network namespace of a non running container: container {name} is {status}"
            )));
        }
        let mode = format!("container:{}", other.id);
        let (host, domain) = other.with(|record| {
            let config = &record.config;
            (config.hostname.clone(), config.domainname.clone())
        });
        container.change(|record| {
            record.host_config.network_mode = mode;
            record.config.hostname = host;
            record.config.domainname = domain;
        });
        Ok(())
    }

    /// Returns the container that owns the network namespace of this one. Containers may join each other in a chain.
    pub fn network_owner(&self, id: &str) -> String {
        let mut owner = id.to_owned();
        let mut seen = BTreeSet::new();
        while seen.insert(owner.clone())
            && let Ok(container) = self.containers.find(&owner)
        {
            container.with(|record| {
                if let NetworkMode::Container(other) = record.network_mode() {
                    other.clone_into(&mut owner);
                }
            });
        }
        owner
    }

    /// Returns the namespace of the container that this one joins, if that has joined another. Their
    /// owner may have a new one by now.
    pub fn joined_netns(&self, record: &Record) -> Option<PathBuf> {
        match record.network_mode() {
            NetworkMode::Container(other) if self.network_owner(other) != other => {
                let process = self.containers.find(other).ok()?.process()?;
                Some(format!("/proc/{}/ns/net", process.pid).into())
            }
            _ => None,
        }
    }

    pub async fn withdraw_names(&self, id: &str) {
        if let Err(error) = self.networks.deactivate(id).await {
            tracing::debug!(id, %error, "failed to withdraw the container's names");
        }
    }

    pub async fn remove_sandbox(&self, id: &str) {
        let begin = Instant::now();
        self.withdraw_names(id).await;
        for error in self.networks.sandbox_remove(id).await {
            tracing::warn!(id, %error, "failed to remove the container's sandbox completely");
        }
        self.metrics.record(Action::Network("release"), begin);
    }
}

/// The request for the default bridge, which also has the container's `--link`s.
fn with_links(request: &ConnectRequest, record: &Record) -> ConnectRequest {
    let mut request = request.clone();
    let links = legacy_link::legacy(record).to_vec();
    request.settings.links = Some(links).filter(|links| !links.is_empty());
    request
}

impl Engine {
    /// Tells the networks whether the container's health check passes. A task has no names until it does.
    pub(crate) async fn set_ready(&self, container: &Container, is_ready: bool) {
        if container.with(|record| record.managed) {
            return;
        }
        let (networks, id) = (self.inner.networks.clone(), container.id.clone());
        // The container's exit ends its health checks, which must not interrupt this change.
        let changed = boxed::spawn(async move {
            if let Err(error) = networks.set_ready(&id, is_ready).await {
                tracing::debug!(id, %error, "failed to tell the networks of the container's health");
            }
        });
        let _ = changed.await;
    }

    /// Makes the container's names resolvable. For tasks, the swarm does that.
    pub(crate) async fn announce_names(&self, container: &Container) {
        if container.with(|record| record.managed) {
            return;
        }
        if let Err(error) = self.inner.networks.activate(&container.id).await {
            tracing::warn!(id = container.id, %error, "failed to announce the container's names");
        }
    }
}

fn sandbox_spec(id: &str, owner: String, record: &Record, dir: PathBuf) -> Result<SandboxSpec> {
    let host = &record.host_config;
    let list = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    let exposed = record.config.exposed_ports.iter().flat_map(PortSet::names);
    let ports = record.published_ports();
    Ok(SandboxSpec {
        is_unready: false,
        container_id: id.to_owned(),
        container_name: record.name.clone(),
        mode: match record.network_mode() {
            NetworkMode::Host => Mode::Host,
            NetworkMode::Container(_) => Mode::Container(owner),
            NetworkMode::None | NetworkMode::Network(_) => Mode::Private,
        },
        hostname: record.config.hostname.clone(),
        domainname: record.config.domainname.clone(),
        dir,
        dns: host.dns.iter().flatten().map(ToString::to_string).collect(),
        dns_options: list(&host.dns_options),
        dns_search: list(&host.dns_search),
        extra_hosts: list(&host.extra_hosts),
        ipv6_disabled: disables_ipv6(host.sysctls.as_ref()),
        // The runtime sets all others, once.
        sysctls: sysctls_before_links(record),
        user_sysctls: host
            .sysctls
            .iter()
            .flatten()
            .map(|(name, _)| name.replace('.', "/"))
            .collect(),
        is_self_managed: may_change_network(host)
            && matches!(
                record.network_mode(),
                NetworkMode::None | NetworkMode::Network(_)
            ),
        routed_flows: RoutedFlows::Marked,
        may_relax_conntrack: !host
            .sysctls
            .iter()
            .flatten()
            .any(|(name, _)| name.ends_with("nf_conntrack_tcp_be_liberal")),
        ports: cnm::ports::published(record.former_ports.as_ref().unwrap_or(&ports))?,
        exposed: cnm::ports::exposed(exposed),
        interfaces: record.interfaces.clone(),
        labels: record.own_labels(),
        project_services: BTreeSet::new(),
        takes_ipv6_clients: false,
        role: cnm::model::Role::Own,
        // The controller knows these.
        is_cut_off_from_nameservers: false,
        service_labels: BTreeMap::new(),
    })
}

/// Whether the container has no IPv6 address, not even on the loopback interface.
fn disables_ipv6(sysctls: Option<&BTreeMap<String, String>>) -> bool {
    let set = |key: &str| sysctls.and_then(|s| s.get(key)).is_some_and(|v| v == "1");
    set("net.ipv6.conf.all.disable_ipv6") || set("net.ipv6.conf.lo.disable_ipv6")
}

fn with_context(error: Error) -> Error {
    error.context("failed to set up container networking")
}
