//! Follows what [self-managed](crate::model::SandboxSpec::is_self_managed) containers mean for tasks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::OutsideRoutes;
use peers::ServicePort;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Controller;
use super::sandbox::amend;
use super::transition::{TransitionScope, transition};
use crate::context::Context;
use crate::model::{Mode, RoutedFlows, Sandbox, SandboxSpec};
use crate::sandbox::resolver::{tell_resolvers, update_resolver};
use crate::service::return_path::{ReturnPath, ReturnPaths};
use crate::state::State;
use crate::store::{SANDBOXES, warn_if_delayed};

/// The least time between two passes. It limits their cost while containers start, or while one keeps changing its routes.
const PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);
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
    let previous = sandbox.spec.clone();
    change(&mut sandbox.spec);
    if sandbox.spec == previous {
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

/// Makes a pass after each change of sandboxes, names or a self-managed container's routes. Ends when the context is dropped.
pub(super) async fn follow_self_managed(context: Weak<Context>, changed: Arc<Notify>) {
    let mut paths = ReturnPaths::default();
    let mut timeout = None;
    loop {
        if let Some(at) = timeout {
            tokio::select! {
                () = changed.notified() => {}
                () = tokio::time::sleep_until(at) => {}
            }
        } else {
            changed.notified().await;
        }
        let Some(context) = context.upgrade() else {
            return;
        };
        if !*context.is_restored.borrow() {
            continue;
        }
        let begin = Instant::now();
        let tracked = track_routed_flows(&context).await;
        let followed = follow_return_paths(&context, &mut paths).await;
        timeout = paths.poll_timeout();
        if !tracked || !followed {
            timeout = Some(Instant::now() + RETRY);
        }
        drop(context);
        tokio::time::sleep((begin.elapsed() * 10).clamp(PAUSE, RETRY)).await;
    }
}

/// Turns conntrack on in the tasks that have got a self-managed client. Returns false if that has failed for one.
async fn track_routed_flows(context: &Context) -> bool {
    let tasks = context.state().tasks_with_new_routed_clients();
    let mut is_done = true;
    for task in tasks {
        let changed = change_spec(context, &task, |spec| {
            if spec.routed_flows == RoutedFlows::Marked {
                spec.routed_flows = RoutedFlows::MarkedAndTracked;
            }
        });
        if let Err(error) = changed.await {
            tracing::warn!(task, %error, "cannot keep a task's routed connections apart from its direct ones");
            is_done = false;
        }
    }
    is_done
}

/// Masquerades the clients of tasks whose answers are lost. Returns false if it could not read the routes of one.
async fn follow_return_paths(context: &Context, paths: &mut ReturnPaths) -> bool {
    let tasks: Vec<String> = {
        let state = context.state();
        let sandboxes = state.sandboxes.values();
        let watched = sandboxes.filter(|sandbox| !return_links(&state, sandbox).is_empty());
        watched.map(|s| s.spec.container_id.clone()).collect()
    };
    let mut found = Vec::new();
    let mut is_done = true;
    for task in tasks {
        let path = read_return_path(context, &task).await;
        let path = path.unwrap_or_else(|error| {
            tracing::warn!(task, %error, "cannot read the routes of a task");
            None
        });
        is_done &= path.is_some();
        found.push((task, path));
    }
    for task in paths.handle_input(Instant::now(), found) {
        masquerade(context, &task).await;
    }
    is_done
}

/// The connections of a port with PROXY headers come from the ingress network anyway.
fn shows_client(port: &ServicePort) -> bool {
    !port.masquerade && port.proxy.is_none()
}

/// Returns the links on which a self-managed task's answers to outside clients have to leave, and for each whether they are IPv6.
fn return_links(state: &State, sandbox: &Sandbox) -> Vec<(String, bool)> {
    if !sandbox.spec.is_self_managed || !sandbox.active {
        return Vec::new();
    }
    let published = sandbox.endpoints.iter().filter(|endpoint| {
        let mut ports = endpoint.service.iter().flat_map(|s| &s.ingress_ports);
        ports.any(shows_client)
    });
    let mut links = Vec::new();
    for own in published.flat_map(|endpoint| endpoint.ips()) {
        if let Some((gateway, _)) = state.gateway_of(sandbox, own.is_ipv6()) {
            links.push((gateway.ifname.clone(), own.is_ipv6()));
        }
    }
    links
}

/// Returns `None` while the sandbox is changing: a connect or disconnect may be moving the default route.
async fn read_return_path(context: &Context, task: &str) -> Result<Option<ReturnPath>> {
    let Ok(_lock) = tokio::time::timeout(PAUSE, context.lock_sandbox(task)).await else {
        return Ok(None);
    };
    let (ns, links) = {
        let state = context.state();
        let Some(sandbox) = state.sandboxes.get(task) else {
            return Ok(None);
        };
        (sandbox.ns(), return_links(&state, sandbox))
    };
    let Some(ns) = ns else {
        return Ok(Some(ReturnPath::Intact));
    };
    let names = Vec::from_iter(links.iter().map(|(link, _)| link.clone()));
    let outside = context.run_in(&ns, move || OutsideRoutes::read(&names));
    // Only a router has too many routes, and it chooses the way of its answers itself.
    let Some(outside) = outside.await?.map_err(Error::system)? else {
        return Ok(Some(ReturnPath::Diverted));
    };
    let paths = links
        .iter()
        .map(|(link, v6)| ReturnPath::of(&outside, link, *v6));
    Ok(Some(paths.max().unwrap_or(ReturnPath::Intact)))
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
