//! `pontoon node leave` and `rm`. Every host is checked before the first one changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use engine_types::container::Summary;
use engine_types::leaving::{Leaving, LeavingSlot, Replacement};
use engine_types::swarm::{Node, Service, Task};
use engine_types::system::Info;
use futures_util::future::join_all;

use super::logins::Login;
use super::manager::{ELECTION, Manager, address, node_login, retry, wait};
use super::remote::{Access, Remote};
use super::terminal::{check_interrupt, report};
use crate::protocol::{ApiCall, Request, release};

/// A task replaces another once it has run for this long, as by default in `docker service update`.
const MONITOR: Duration = Duration::from_secs(5);

pub struct Leave {
    pub hosts: Vec<String>,
    pub manager: String,
    /// Containers may end without a replacement, and tasks may leave their data behind.
    pub force: bool,
    /// The node that gets the data of services before the drain.
    pub move_to: Option<String>,
    pub timeout: Duration,
}

impl Leave {
    pub async fn run(&self, access: &Access) -> Result<()> {
        let manager = Manager::open(&self.manager, access).await?;
        let mut hosts = Vec::new();
        let result = self.leave_all(&manager, access, &mut hosts).await;
        join_all(hosts.into_iter().map(|(remote, _)| remote.close())).await;
        manager.close().await;
        result
    }

    async fn leave_all(
        &self,
        manager: &Manager,
        access: &Access,
        hosts: &mut Vec<(Remote, Node)>,
    ) -> Result<()> {
        let asked = manager.membership().await.context(Manager::ADVICE)?.node_id;
        for host in &self.hosts {
            match self.prepare(manager, host, access).await {
                Ok(host) => hosts.push(host),
                Err(error) => report(host, &format!("failed: {error:#}")),
            }
        }
        ensure!(hosts.len() == self.hosts.len(), "no host was changed");
        let target = self.target(manager, hosts).await?;
        if hosts.iter().any(|(_, node)| node.id == asked) {
            ensure!(
                manager.nodes().await?.len() == hosts.len(),
                "no host was changed, because the manager that this command asks would leave: name another one with -H, or name all nodes"
            );
            ensure!(
                self.force,
                "no host was changed, because the swarm would end with its services and secrets: add --force for that"
            );
            return end_swarm(hosts).await;
        }
        if hosts.iter().any(|(_, node)| node.manager_status.is_some()) {
            manager.check_quorum().await?;
        }
        let mut checked = self.check(manager, hosts, target.is_some()).await;
        if let Some(target) = &target {
            let leaving = checked.context("no host was changed")?;
            for slot in movable(&leaving) {
                let tried = manager.move_slot(slot, &target.id, true).await;
                tried
                    .with_context(|| format!("no host was changed, because {slot} cannot move"))?;
            }
            for slot in movable(&leaving) {
                check_interrupt()?;
                report(
                    slot,
                    &format!("move it with its data to {}", target.description.hostname),
                );
                let moved = manager.move_slot(slot, &target.id, false).await;
                moved.with_context(|| format!("no host has left, because {slot} was not moved"))?;
            }
            checked = self.check(manager, hosts, false).await;
        }
        let leaving = checked.context("no host has left")?;
        for notice in &leaving.notices {
            report("pontoon", &format!("warning: {notice}"));
        }

        // All are drained first, so that no task moves twice.
        if let Err(error) = self.drain(manager, hosts, &leaving.slots).await {
            for (remote, node) in &*hosts {
                let former = &node.spec.availability;
                report(
                    &remote.name,
                    &format!("undo: set its availability to {former}"),
                );
                if let Err(error) = manager.set(&node.id, "Availability", former).await {
                    report(&remote.name, &format!("it may stay drained: {error:#}"));
                }
            }
            return Err(error.context("no host has left"));
        }
        if self.force
            && let Ok(leaving) = manager.leaving(&ids(hosts), false).await
        {
            report_waiting(&leaving);
        }
        for (index, (remote, node)) in hosts.iter_mut().enumerate() {
            let left = self.leave(manager, remote, &node.id).await;
            left.with_context(|| {
                let rest = self.hosts[index..].join(" ");
                format!("these hosts are drained, and their removal is not finished: {rest}")
            })?;
        }
        Ok(())
    }

    async fn prepare(
        &self,
        manager: &Manager,
        host: &str,
        access: &Access,
    ) -> Result<(Remote, Node)> {
        let listed = node_login(host, &manager.nodes().await?)?;
        let login = listed.unwrap_or_else(|| Login::named_or_here(host));
        let connected = access.connect_as(&login).await;
        let (mut remote, _) = connected.map_err(|error| {
            anyhow!("{error:#}. If it is permanently lost, run pontoon node rm")
        })?;
        let info: Info = remote
            .get("/info")
            .await
            .context("Pontoon does not run on it")?;
        ensure!(
            release(&info.server_version).is_some(),
            "it runs Docker: drain it with docker node update, run docker swarm leave on it, and then pontoon node rm"
        );
        ensure!(
            info.swarm.local_node_state != "inactive",
            "it is in no swarm: run pontoon install --undo on it or remove its package, and pontoon node rm if the swarm still lists it"
        );
        let mut nodes = manager.nodes().await?.into_iter();
        let node = nodes.find(|node| node.id == info.swarm.node_id).context(
"it is in another swarm, or was removed from this one. In that case, run docker swarm leave --force and pontoon install --undo on it")?;
        remote.ask(Request::CheckRemoval).await?;
        Ok((remote, node))
    }

    /// Returns the node that `--move-to` names.
    async fn target(&self, manager: &Manager, hosts: &[(Remote, Node)]) -> Result<Option<Node>> {
        let Some(name) = &self.move_to else {
            return Ok(None);
        };
        let node = find_node(manager, name).await?;
        ensure!(
            !ids(hosts).contains(&node.id.as_str()),
            "no host was changed, because {name} would leave too: name a node that stays with --move-to"
        );
        Ok(Some(node))
    }

    /// Returns the manager's answer. Without `--force`, it fails if anything would end, or if data would stay behind.
    async fn check(
        &self,
        manager: &Manager,
        hosts: &mut [(Remote, Node)],
        will_move: bool,
    ) -> Result<Leaving> {
        let answer = manager.leaving(&ids(hosts), false).await;
        let leaving = match answer {
            Ok(leaving) => leaving,
            Err(error) if will_move => return Err(error),
            Err(error) if self.force => {
                report(
                    "pontoon",
                    &format!("warning: no replacement of a task is awaited: {error:#}"),
                );
                Leaving::default()
            }
            Err(error) => bail!("{error:#}, or add --force to leave anyway"),
        };
        if self.force {
            return Ok(leaving);
        }
        let mut found = standalone_containers(manager, hosts).await?;
        found.extend(leaving.ending.iter().cloned());
        for data in &leaving.data {
            if !will_move || data.movable.is_empty() {
                found.push(data.text.clone());
            }
        }
        if found.is_empty() {
            return Ok(leaving);
        }
        for obstacle in &found {
            report("pontoon", obstacle);
        }
        if !will_move && let Some(slot) = movable(&leaving).first() {
            bail!(
                "add --move-to NODE to take the data along, or move each service as in pontoon swarm move {slot} --to NODE. Add --force to leave anyway"
            );
        }
        bail!("add --force to leave anyway")
    }

    /// Waits until the tasks have ended, and the slots run elsewhere.
    async fn drain(
        &self,
        manager: &Manager,
        hosts: &[(Remote, Node)],
        slots: &[LeavingSlot],
    ) -> Result<()> {
        let services: Vec<Service> = manager.get("/services").await?;
        let nodes = ids(hosts);
        // Otherwise, the first one's tasks could move to the next one.
        for (_, node) in hosts.iter().skip(1) {
            if node.spec.availability == "active" {
                manager.set(&node.id, "Availability", "pause").await?;
            }
        }
        for (remote, node) in hosts {
            check_interrupt()?;
            report(&remote.name, "move its tasks to other nodes");
            manager.set(&node.id, "Availability", "drain").await?;
        }
        let mut first_seen: BTreeMap<Replacement, Instant> = BTreeMap::new();
        let moved = wait(self.timeout + MONITOR, async || {
            let tasks: Vec<Task> = manager.get("/tasks").await?;
            for task in &tasks {
                let runs_here =
                    task.status.state == "running" && nodes.contains(&task.node_id.as_str());
                ensure!(
                    !runs_here || task.service_id.is_empty(),
                    "a task of service {} has not stopped",
                    service_name(&services, &task.service_id)
                );
            }
            if slots.is_empty() {
                return Ok(());
            }
            let mut missing = None;
            for slot in manager.leaving(&nodes, true).await?.slots {
                // Once the nodes are drained, the manager also lists slots that fail for other reasons.
                let Some(before) = slots.iter().find(|before| before.name == slot.name) else {
                    continue;
                };
                let may_settle = match slot.replacement {
                    Replacement::BetweenRuns => continue,
                    Replacement::Running(_) => true,
                    Replacement::Pending(_) => self.force && before.needs_data,
                    Replacement::Missing => false,
                };
                let since = first_seen
                    .entry(slot.replacement)
                    .or_insert_with(Instant::now);
                if !may_settle || since.elapsed() < MONITOR {
                    missing = Some(slot.service);
                }
            }
            if let Some(service) = missing {
                bail!(
                    "a task of service {service} runs on no other node, or fails there: see docker service ps {service}"
                );
            }
            Ok(())
        });
        if let Err(error) = moved.await {
            check_interrupt()?;
            ensure!(self.force, "{error:#}, and add --force to leave anyway");
            report("pontoon", &format!("warning: {error:#}"));
        }
        check_interrupt()
    }

    async fn leave(&self, manager: &Manager, remote: &mut Remote, id: &str) -> Result<()> {
        check_interrupt()?;
        demote(manager, &remote.name, id, self.timeout).await?;
        report(&remote.name, "leave the swarm");
        // It learns of its demotion a moment after the managers.
        retry(ELECTION, async || {
            remote
                .ask(Request::Api(ApiCall::new("POST", "/swarm/leave")))
                .await
        })
        .await?;
        manager.forget(id).await?;
        uninstall(remote).await
    }
}

fn service_name<'a>(services: &'a [Service], id: &'a str) -> &'a str {
    let service = services.iter().find(|service| service.id == id);
    service.map_or(id, |service| &service.spec.annotations.name)
}

fn ids(hosts: &[(Remote, Node)]) -> Vec<&str> {
    hosts.iter().map(|(_, node)| node.id.as_str()).collect()
}

fn movable(leaving: &Leaving) -> BTreeSet<&str> {
    let slots = leaving.data.iter().flat_map(|data| &data.movable);
    slots.map(String::as_str).collect()
}

/// Says how to release each slot that waits for data on nodes that are drained or down.
fn report_waiting(leaving: &Leaving) {
    let mut waiting = movable(leaving);
    for slot in &leaving.slots {
        if slot.needs_data && matches!(slot.replacement, Replacement::Pending(_)) {
            waiting.insert(slot.name.as_str());
        }
    }
    for slot in waiting {
        report(
            "pontoon",
            &format!(
                "warning: {slot} waits for its data, which stays behind. To start it without that data, run pontoon swarm release {slot}"
            ),
        );
    }
}

/// Says which running containers are no tasks. The managers do not know them.
async fn standalone_containers(
    manager: &Manager,
    hosts: &mut [(Remote, Node)],
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for (remote, _) in hosts {
        let running: Vec<Summary> = remote.get("/containers/json").await?;
        let tasks: Vec<Task> = manager.get("/tasks").await?;
        for container in &running {
            let labels = container.labels.as_ref();
            let id = labels.and_then(|labels| labels.get("com.docker.swarm.task.id"));
            if tasks.iter().any(|task| Some(&task.id) == id) {
                continue;
            }
            let first = container.names.iter().flatten().next();
            let name = first.unwrap_or(&container.id).trim_start_matches('/');
            found.push(format!(
                "{name} is no task, and would end on {}",
                remote.name
            ));
        }
    }
    Ok(found)
}

/// Finds a node by its host name, address or id.
async fn find_node(manager: &Manager, name: &str) -> Result<Node> {
    // The other verbs take a login.
    let name = name.split_once('@').map_or(name, |(_, host)| host);
    let mut nodes = manager.nodes().await?;
    nodes.retain(|node| {
        node.id == name || node.description.hostname == name || address(node) == name
    });
    ensure!(
        nodes.len() < 2,
        "several nodes are called {name}: name one by its id"
    );
    if let Some(node) = nodes.pop() {
        return Ok(node);
    }
    let by_prefix = manager
        .get(&format!("/nodes/{}", encodings::percent::encode(name)))
        .await;
    by_prefix.with_context(|| format!("the swarm has no node {name}"))
}

async fn demote(manager: &Manager, name: &str, id: &str, timeout: Duration) -> Result<()> {
    if manager.node(id).await?.manager_status.is_none() {
        return Ok(());
    }
    report(
        name,
        "become a worker. If a Docker context names this host, give it another manager with docker context update",
    );
    manager.set(id, "Role", "worker").await?;
    wait(timeout, async || {
        let node = manager.node(id).await?;
        ensure!(node.manager_status.is_none(), "it is still a manager");
        Ok(())
    })
    .await
}

async fn uninstall(remote: &mut Remote) -> Result<()> {
    remote.ask(Request::Remove).await?;
    report(
        &remote.name,
        "Pontoon is removed. Its data root stays, by default /var/lib/pontoon",
    );
    Ok(())
}

/// Without a swarm to remain, neither tasks nor the quorum need care.
async fn end_swarm(hosts: &mut [(Remote, Node)]) -> Result<()> {
    hosts.sort_by_key(|(_, node)| node.manager_status.is_some());
    for (remote, _) in hosts {
        report(&remote.name, "leave the swarm");
        let leave = Request::Api(ApiCall::new("POST", "/swarm/leave?force=1"));
        remote.ask(leave).await.context(remote.name.clone())?;
        uninstall(remote).await.context(remote.name.clone())?;
    }
    Ok(())
}

/// Removes a node that is gone for good, by its host name, address or id.
pub async fn remove_node(
    manager: &str,
    name: &str,
    timeout: Duration,
    access: &Access,
) -> Result<()> {
    let manager = Manager::open(manager, access).await?;
    let remove = async {
        manager.membership().await.context(Manager::ADVICE)?;
        let node = find_node(&manager, name).await?;
        ensure!(
            node.status.state == "down" && !node.is_reachable_manager(),
            "{name} is not down: wait until it is, or take it out with pontoon node leave"
        );
        demote(&manager, name, &node.id, timeout).await?;
        let leaving = manager.leaving(&[node.id.as_str()], false).await;
        manager.forget(&node.id).await?;
        match leaving {
            Ok(leaving) => report_waiting(&leaving),
            Err(error) => report(
                name,
                &format!("warning: services may wait for its data: {error:#}"),
            ),
        }
        anyhow::Ok(())
    };
    let result = remove.await;
    manager.close().await;
    result
}
