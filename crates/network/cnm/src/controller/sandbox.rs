use std::collections::BTreeSet;
use std::path::PathBuf;

use engine_types::reference::is_exact;
use engine_types::{Error, Result, id};
use policy::{Labels, Policy};

use super::Controller;
use super::connect::detach;
use super::peer_exchange::announce_endpoints;
use super::policy_filter::{hold_maps, keep_filters};
use super::transition::{TransitionScope, transition};
use crate::context::Context;
use crate::model::{Endpoint, Mode, Network, Role, Sandbox, SandboxSpec};
use crate::plugin;
use crate::resolv_conf::ResolvConf;
use crate::sandbox::files::write_files;
use crate::sandbox::legacy_links::update_links;
use crate::sandbox::resolver::{tell_resolvers, update_resolver};
use crate::service::update::update_services;
use crate::state::dns_names;
use crate::store::SANDBOXES;

/// A sandbox as the engine needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SandboxInfo {
    /// 64 hex digits (`NetworkSettings.SandboxID`)
    pub id: String,
    /// File of the network namespace, which the OCI runtime joins. `None`: the host's namespace.
    pub netns: Option<PathBuf>,
}

impl Controller {
    /// Creates the sandbox of a container: its namespace and files. [`Self::connect`] adds endpoints.
    pub async fn sandbox_create(&self, mut spec: SandboxSpec) -> Result<SandboxInfo> {
        let context = &self.0;
        let container = spec.container_id.clone();
        let _lock = context.lock_sandbox(&container).await;
        if context.state().sandboxes.contains_key(&container) {
            tracing::info!(container, "removing a previous sandbox of the container");
            for error in remove_sandbox(context, &container).await {
                tracing::warn!(container, %error, "error while removing a previous sandbox");
            }
        }
        if let Mode::Container(target) = &spec.mode {
            shared_sandbox(context, target)?;
        }
        let names_servers =
            !spec.dns.is_empty() || !context.resolvers.overrides.nameservers.is_empty();
        if spec.role.is_own() && spec.mode == Mode::Private && !names_servers {
            let (conf, _) = ResolvConf::behind_stub()?;
            let serves_names = spec.ports.iter().any(|port| port.host == Some((53, 53)));
            spec.is_cut_off_from_nameservers = conf.is_out_of_reach(serves_names);
        }
        let mut sandbox = Sandbox::new(id::random()?, spec);
        let scope = TransitionScope {
            container: &container,
            networks: Vec::new(),
            force: false,
        };
        transition(context, scope, |state, _| {
            let spec = &mut sandbox.spec;
            spec.service_labels = state
                .service_labels
                .get(spec.name())
                .cloned()
                .unwrap_or_default();
            check_labels(
                &spec.all_labels(),
                spec.mode == Mode::Private && spec.interfaces.is_empty(),
            )?;
            if let (Role::Borrowed { netns, .. }, Some(ns)) = (&sandbox.spec.role, sandbox.ns()) {
                netstate::borrow_netns(netns, &context.kernel.netns_path(&ns))
                    .map_err(Error::system)?;
            }
            Ok(Some(sandbox))
        })
        .await?;
        self.sandbox(&container)
            .ok_or_else(|| Error::not_found(format!("sandbox for container {container} not found")))
    }

    /// Disconnects a container from all networks and removes its namespace. Continues after errors and returns them.
    pub async fn sandbox_remove(&self, container_id: &str) -> Vec<Error> {
        let _lock = self.0.lock_sandbox(container_id).await;
        remove_sandbox(&self.0, container_id).await
    }

    pub fn sandbox(&self, container_id: &str) -> Option<SandboxInfo> {
        let sandbox = self.0.state().sandboxes.get(container_id).cloned()?;
        match &sandbox.spec.mode {
            Mode::Container(target) => shared_sandbox(&self.0, target).ok(),
            _ => Some(info(&self.0, &sandbox)),
        }
    }

    /// Publishes the container's names. Call it before the process starts, or once a task is healthy.
    pub async fn activate(&self, container_id: &str) -> Result<()> {
        amend(&self.0, container_id, |sandbox| sandbox.active = true).await
    }

    /// See [`SandboxSpec::is_unready`].
    pub async fn set_ready(&self, container_id: &str, is_ready: bool) -> Result<()> {
        amend(&self.0, container_id, |sandbox| {
            sandbox.spec.is_unready = !is_ready
        })
        .await
    }

    /// Withdraws the container's names on all hosts. Its connections continue.
    pub async fn deactivate(&self, container_id: &str) -> Result<()> {
        amend(&self.0, container_id, |sandbox| sandbox.active = false).await
    }

    /// Withdraws the names of the containers that have any of these endpoints.
    pub async fn deactivate_endpoints(&self, ids: &BTreeSet<String>) -> Result<()> {
        let mut containers = Vec::new();
        for (container, sandbox) in &self.0.state().sandboxes {
            if !sandbox.is_ingress() && sandbox.endpoints.iter().any(|e| ids.contains(&e.id)) {
                containers.push(container.clone());
            }
        }
        for container in containers {
            self.deactivate(&container).await?;
        }
        Ok(())
    }

    pub async fn rename(&self, container_id: &str, name: &str) -> Result<()> {
        let rename = |sandbox: &mut Sandbox| {
            sandbox.spec.container_name = name.to_owned();
            for endpoint in sandbox.endpoints.iter_mut().filter(|e| !e.is_gateway) {
                endpoint.names = dns_names(&sandbox.spec, endpoint.settings.aliases.as_deref());
            }
        };
        amend(&self.0, container_id, rename).await
    }

    /// Checks the policy in the labels of a container that is to join these networks, as far as this host knows them.
    /// `is_private`: all its interfaces belong to its own endpoints.
    pub fn check_policy<'a>(
        &self,
        labels: &Labels,
        is_private: bool,
        networks: impl Iterator<Item = &'a String>,
    ) -> Result<()> {
        if !policy::has_policy(labels) {
            return Ok(());
        }
        check_labels(labels, is_private)?;
        let state = self.0.state();
        // The beginning of an id may be another network's name. The join checks the policy again.
        networks
            .filter_map(|term| {
                state
                    .resolve(term)
                    .ok()
                    .filter(|n| is_exact(term, &n.id, &n.name))
            })
            .try_for_each(|network| state.check_policy(network, true))
    }

    /// Sets the labels of a running container. An earlier release has stored its sandbox without them.
    pub async fn set_labels(&self, container_id: &str, labels: Labels) -> Result<()> {
        amend(&self.0, container_id, |sandbox| {
            sandbox.spec.labels = labels
        })
        .await
    }

    /// Sets the labels of the service whose task has the container with this name, also before that exists. `None` forgets them.
    pub async fn set_service_labels(&self, container: &str, labels: Option<Labels>) {
        let outdated = {
            let mut state = self.0.state();
            let Some(labels) = labels else {
                return drop(state.service_labels.remove(container));
            };
            if state
                .service_labels
                .insert(container.to_owned(), labels.clone())
                .as_ref()
                == Some(&labels)
            {
                return;
            }
            let mut specs = state.sandboxes.values().map(|sandbox| &sandbox.spec);
            specs
                .find(|spec| spec.name() == container)
                .map(|spec| (spec.container_id.clone(), labels))
        };
        if let Some((id, labels)) = outdated
            && let Err(error) =
                amend(&self.0, &id, |sandbox| sandbox.spec.service_labels = labels).await
        {
            tracing::warn!(container, %error, "cannot apply the changed labels of a service to its task");
        }
    }

    /// Replaces the legacy links (`container:alias`) of a running container on the default bridge.
    pub async fn set_links(&self, container_id: &str, links: Vec<String>) -> Result<()> {
        let context = &self.0;
        let bridge = context.state().resolve("bridge")?.id.clone();
        let change = |sandbox: &mut Sandbox| {
            let mut endpoints = sandbox.endpoints.iter_mut();
            if let Some(endpoint) = endpoints.find(|e| e.network == bridge) {
                endpoint.settings.links = Some(links);
            }
        };
        amend(context, container_id, change).await?;
        let sandbox = context.state().sandbox(container_id)?.clone();
        write_files(context, &sandbox)?;
        update_links(context, container_id).await;
        Ok(())
    }
}

fn check_labels(labels: &Labels, is_private: bool) -> Result<()> {
    Policy::of_labels(labels)?;
    if policy::has_policy(labels) && !is_private {
        return Err(Error::invalid(
            "a policy cannot be enforced on a container that uses the network of the host or of another container, or has an attached interface",
        ));
    }
    Ok(())
}

fn info(context: &Context, sandbox: &Sandbox) -> SandboxInfo {
    SandboxInfo {
        id: sandbox.id.clone(),
        netns: sandbox.ns().map(|ns| context.kernel.netns_path(&ns)),
    }
}

/// The sandbox of a running container that another one wants to share.
fn shared_sandbox(context: &Context, target: &str) -> Result<SandboxInfo> {
    let state = context.state();
    let running = state.sandboxes.get(target);
    let running = running.filter(|s| !matches!(s.spec.mode, Mode::Container(_)));
    let not_running = || {
        Error::conflict(format!(
            "cannot join network namespace of a non running container: {target}"
        ))
    };
    Ok(info(context, running.ok_or_else(not_running)?))
}

async fn remove_sandbox(context: &Context, container: &str) -> Vec<Error> {
    let sandbox = context.state().sandboxes.get(container).cloned();
    let Some(sandbox) = sandbox else {
        return Vec::new();
    };
    let scope = TransitionScope {
        container,
        networks: sandbox
            .endpoints
            .iter()
            .map(|e| e.network.clone())
            .collect(),
        force: true,
    };
    // A shared network may be forgotten as soon as its last endpoint on this host is gone.
    let endpoints: Vec<(Endpoint, Network)> = {
        let state = context.state();
        let known = |e: &Endpoint| Some((e.clone(), state.network(&e.network).ok()?.clone()));
        let endpoints = sandbox.endpoints.iter().filter(|e| !e.is_gateway);
        endpoints.filter_map(known).collect()
    };
    boxed::future(plugin::announce_leave(context, container, &scope.networks)).await;
    let removed = transition(context, scope, |_, _| Ok(None)).await;
    for (endpoint, network) in endpoints {
        if endpoint.attached {
            detach(context, &network, container).await;
        }
        let events = &context.events;
        events.emit("disconnect", &network, Some(container));
    }
    removed.err().into_iter().collect()
}

/// Changes names or labels of a sandbox. Its endpoints stay the same.
pub(super) async fn amend(
    context: &Context,
    container: &str,
    change: impl FnOnce(&mut Sandbox),
) -> Result<()> {
    let _lock = context.lock_sandbox(container).await;
    let has_name_rules;
    let needs_maps;
    let switches_resolver;
    let networks: Vec<String> = {
        let mut state = context.state();
        let before = state.sandbox(container)?;
        let mut sandbox = before.clone();
        change(&mut sandbox);
        if sandbox == *before {
            return Ok(());
        }
        has_name_rules = state.name_rules(&sandbox).is_some();
        needs_maps = has_name_rules && state.name_rules(before).is_none();
        switches_resolver = state.needs_resolver(before) != state.needs_resolver(&sandbox);
        let endpoints = sandbox.endpoints.iter();
        let networks = endpoints.map(|e| e.network.clone()).collect();
        context
            .store
            .set_soon(SANDBOXES, [(container.to_owned(), Some(&sandbox))]);
        state.set_sandbox(container, Some(sandbox));
        networks
    };
    if needs_maps {
        hold_maps(context, container, true).await;
    }
    if switches_resolver {
        // On the default bridge, only rules about DNS names need a resolver.
        let scope = TransitionScope {
            container,
            networks: networks.clone(),
            force: false,
        };
        if let Err(error) = transition(context, scope, |_, sandbox| Ok(sandbox)).await {
            tracing::error!(container, %error, "cannot change the name server of a container for its new policy");
        }
    } else if has_name_rules {
        // The addresses that the container has looked up come before the rules that need them.
        update_resolver(context, container);
        tell_resolvers(context).await;
    }
    keep_filters(context, &networks, None).await;
    if needs_maps {
        hold_maps(context, container, false).await;
    }
    update_services(context, &networks).await;
    for network in &networks {
        context.state().refresh_zone(network);
    }
    update_resolver(context, container);
    tell_resolvers(context).await;
    announce_endpoints(context, container, None);
    context.self_managed_changed.notify_one();
    Ok(())
}
