//! Follows what [self-managed](crate::model::SandboxSpec::is_self_managed) containers mean for tasks.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Weak;
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::Ns;
use peers::ServicePort;

use super::Controller;
use super::sandbox::amend;
use super::transition::{TransitionScope, transition};
use crate::context::Context;
use crate::model::{Mode, RoutedFlows, Sandbox, SandboxSpec};
use crate::sandbox::resolver::{tell_resolvers, update_resolver};
use crate::state::State;
use crate::store::{SANDBOXES, warn_if_delayed};

const INTERVAL: Duration = Duration::from_secs(1);
/// They stand for clients on the internet. Nothing is sent to them. Addresses for documentation would not do, because users discard those.
const STRANGERS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(11, 0, 0, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1)),
];
/// The sysctls of [`RoutedFlows::Marked`].
const MARKING: [&str; 3] = [
    "net/ipv4/tcp_fwmark_accept",
    "net/ipv4/fwmark_reflect",
    "net/ipv6/fwmark_reflect",
];

impl Controller {
    /// Leaves a running container's namespace to the programs in it, for as long as it exists. Call this before such a program starts.
    pub async fn leave_to_container(&self, container_id: &str) -> Result<()> {
        let context = &self.0;
        let Some(before) = owner_to_leave(&context.state(), container_id) else {
            return Ok(());
        };
        let is_task = before.endpoints.iter().any(|e| e.service.is_some());
        let may_switch = before.spec.routed_flows != RoutedFlows::Marked
            || !context.state().uses_conntrack(&before);
        let drops_marks = is_task && may_switch && !context.state().host.unsupported.zones;
        change_spec(context, &before.spec.container_id, |spec| {
            spec.is_self_managed = true;
            if drops_marks {
                spec.routed_flows = RoutedFlows::Tracked;
            }
        })
        .await?;
        update_resolver(context, &before.spec.container_id);
        tell_resolvers(context).await;
        if drops_marks && let Some(ns) = before.ns() {
            let reset = move || stop_marking(&before.spec);
            context.run_in(&ns, reset).await??;
        }
        Ok(())
    }

    /// Marks a running container as self-managed, before [`Self::restore`]. The sandboxes of releases up to 0.5.0 lack that mark.
    pub fn restore_as_self_managed(&self, container_id: &str) {
        let mut state = self.0.state();
        if let Some(mut sandbox) = owner_to_leave(&state, container_id) {
            sandbox.spec.is_self_managed = true;
            let owner = sandbox.spec.container_id.clone();
            warn_if_delayed(self.0.store.set(SANDBOXES, &owner, Some(&sandbox)));
            state.set_sandbox(&owner, Some(sandbox));
        }
    }
}

/// Resets [`MARKING`] in the calling thread's namespace, unless the user has set them.
fn stop_marking(spec: &SandboxSpec) -> Result<()> {
    for key in MARKING {
        // A kernel without IPv6 lacks the last one.
        let is_on = netstate::read_sysctl(key).is_ok_and(|value| value == "1");
        if is_on && !spec.user_sysctls.contains(key) {
            netstate::write_sysctl(key, "0").map_err(|error| {
                Error::system(format!("cannot reset the sysctl {key}: {error}"))
            })?;
        }
    }
    Ok(())
}

/// Returns the sandbox whose namespace the container uses, unless that is the host's or is self-managed already.
fn owner_to_leave(state: &State, container: &str) -> Option<Sandbox> {
    let mut sandbox = state.sandboxes.get(container)?;
    if let Mode::Container(owner) = &sandbox.spec.mode {
        sandbox = state.sandboxes.get(owner)?;
    }
    (sandbox.spec.mode == Mode::Private && !sandbox.spec.is_self_managed).then(|| sandbox.clone())
}

/// Changes settings that rows depend on.
async fn change_spec(
    context: &Context,
    container: &str,
    change: impl FnOnce(&mut SandboxSpec),
) -> Result<()> {
    let _lock = context.lock_sandbox(container).await;
    let Some(mut sandbox) = context.state().sandboxes.get(container).cloned() else {
        return Ok(());
    };
    let former = sandbox.spec.clone();
    change(&mut sandbox.spec);
    if sandbox.spec == former {
        return Ok(());
    }
    let networks = sandbox.endpoints.iter().map(|e| e.network.clone());
    let scope = TransitionScope {
        container,
        networks: networks.collect(),
        force: false,
    };
    transition(context, scope, |_, _| Ok(Some(sandbox))).await
}

/// Ends when the context is dropped.
pub(super) async fn follow_self_managed(context: Weak<Context>) {
    let mut rerouted = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        if !*context.is_restored.borrow() {
            continue;
        }
        let tasks = context.state().tasks_with_new_routed_clients();
        for task in tasks {
            let changed = change_spec(&context, &task, |spec| {
                if spec.routed_flows == RoutedFlows::Marked {
                    spec.routed_flows = RoutedFlows::MarkedAndTracked;
                }
            });
            if let Err(error) = changed.await {
                tracing::warn!(task, %error, "cannot keep a task's routed connections apart from its direct ones");
            }
        }
        // A route may be missing for a moment, as during a connect. So it takes two looks.
        let before = std::mem::take(&mut rerouted);
        let routes = return_routes(&context.state());
        for route in routes {
            if is_replaced(&context, &route).await {
                rerouted.insert(route.task);
            }
        }
        for task in rerouted.intersection(&before) {
            masquerade(&context, task).await;
        }
    }
}

/// The default route on which a task's answers to the routing mesh's clients depend.
struct ReturnRoute {
    task: String,
    ns: Ns,
    stranger: IpAddr,
    link: String,
}

/// The connections of a port with PROXY headers come from the ingress network anyway.
fn shows_client(port: &ServicePort) -> bool {
    !port.masquerade && port.proxy.is_none()
}

fn return_routes(state: &State) -> Vec<ReturnRoute> {
    let mut routes = Vec::new();
    for sandbox in state.sandboxes.values().filter(|s| s.spec.is_self_managed) {
        let published = sandbox.endpoints.iter().filter(|endpoint| {
            let mut ports = endpoint.service.iter().flat_map(|s| &s.ingress_ports);
            ports.any(shows_client)
        });
        for own in published.flat_map(|endpoint| endpoint.ips()) {
            if sandbox.active
                && let Some((gateway, _)) = state.gateway_of(sandbox, own.is_ipv6())
                && let Some(ns) = sandbox.ns()
            {
                routes.push(ReturnRoute {
                    task: sandbox.spec.container_id.clone(),
                    ns,
                    stranger: STRANGERS[usize::from(own.is_ipv6())],
                    link: gateway.ifname.clone(),
                });
            }
        }
    }
    routes
}

/// A routing rule may lead the answers to some clients elsewhere, so any rule counts.
async fn is_replaced(context: &Context, route: &ReturnRoute) -> bool {
    let (stranger, link) = (route.stranger, route.link.clone());
    let look = move || -> std::io::Result<bool> {
        let found = netstate::route_to(stranger)?.and_then(|route| route.link);
        Ok(found != Some(link) || netstate::has_foreign_rules()?)
    };
    matches!(context.run_in(&route.ns, look).await, Ok(Ok(true)))
}

/// A task that sends its packets into a VPN would send its answers there too. From now on its clients come from the ingress network, as
/// with Docker.
async fn masquerade(context: &Context, task: &str) {
    tracing::info!(
        task,
        "a task has its own default route or routing rules: its service no longer sees the addresses of outside clients"
    );
    let change = |sandbox: &mut Sandbox| {
        let services = sandbox.endpoints.iter_mut().flat_map(|e| &mut e.service);
        for port in services.flat_map(|service| &mut service.ingress_ports) {
            port.masquerade |= shows_client(port);
        }
    };
    if let Err(error) = amend(context, task, change).await {
        tracing::debug!(task, %error, "the task has ended meanwhile");
    }
}
