//! `pontoon node leave` and `rm`. Every host is checked before the first one changes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use engine_types::container::Summary;
use engine_types::swarm::{Node, Task};
use futures_util::future::join_all;

use super::logins::Login;
use super::manager::{ELECTION, Manager, retry, wait};
use super::remote::{Access, Remote};
use super::terminal::{check_interrupt, report};
use crate::protocol::{ApiCall, Request};

pub struct Leave {
    pub hosts: Vec<String>,
    pub manager: String,
    /// Containers may end without a replacement, and tasks may leave their volumes behind.
    pub force: bool,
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

        // All are drained first, so that no task moves twice.
        if let Err(error) = self.drain(manager, hosts).await {
            for (remote, node) in &*hosts {
                report(
                    &remote.name,
                    &format!("undo: set its availability to {}", node.spec.availability),
                );
                manager
                    .set(&node.id, "Availability", &node.spec.availability)
                    .await?;
            }
            return Err(error.context("no host has left"));
        }
        for (remote, node) in hosts {
            let left = self.leave(manager, remote, &node.id).await;
            left.with_context(|| {
                format!(
                    "stopped at {}, and the hosts after it stay drained",
                    remote.name
                )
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
        let login = Login::named_or_here(host);
        let (mut remote, _) = access.connect_as(&login).await?;
        let own = remote.membership().await?;
        ensure!(
            own.local_node_state != "inactive",
            "it is in no swarm: run pontoon install --undo on it, or remove its package"
        );
        let node = manager.node(&own.node_id).await?;
        remote.ask(Request::CheckRemoval).await?;
        if !self.force {
            check_containers(&remote.get::<Vec<Summary>>("/containers/json").await?)?;
        }
        Ok((remote, node))
    }

    /// Waits until the tasks have ended, and their services have replaced them.
    async fn drain(&self, manager: &Manager, hosts: &[(Remote, Node)]) -> Result<()> {
        let is_leaving = |task: &Task| hosts.iter().any(|(_, node)| node.id == task.node_id);
        let is_wanted = |task: &Task| ["ready", "running"].contains(&task.desired_state.as_str());
        let before: Vec<Task> = manager.get("/tasks").await?;
        // The tasks of global services have no slot, and get no replacement.
        let moving = before
            .iter()
            .filter(|task| is_leaving(task) && is_wanted(task) && task.slot > 0);
        let slots = BTreeSet::from_iter(moving.map(|task| (&task.service_id, task.slot)));
        for (remote, node) in hosts {
            check_interrupt()?;
            report(&remote.name, "move its tasks to other nodes");
            manager.set(&node.id, "Availability", "drain").await?;
        }
        let moved = wait(self.timeout, async || {
            for task in manager.get::<Vec<Task>>("/tasks").await? {
                let service = &task.service_id;
                let is_running = task.status.state == "running";
                if is_leaving(&task) && !service.is_empty() {
                    ensure!(!is_running, "a task of service {service} has not stopped");
                } else if is_wanted(&task) && slots.contains(&(service, task.slot)) && !self.force {
                    ensure!(
                        is_running,
                        "a task of service {service} runs on no other node: see docker service ps {service}, and add --force to leave anyway"
                    );
                }
            }
            Ok(())
        });
        match moved.await {
            Err(error) if self.force => report("pontoon", &format!("warning: {error:#}")),
            result => result?,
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

/// Fails if leaving would end a container for good, or part a task from its data.
fn check_containers(running: &[Summary]) -> Result<()> {
    let mut obstacles = Vec::new();
    for container in running {
        let first = container.names.iter().flatten().next();
        let name = first.unwrap_or(&container.id).trim_start_matches('/');
        let mut labels = container.labels.iter().flatten();
        if !labels.any(|(key, _)| key == "com.docker.swarm.task.id") {
            obstacles.push(format!("{name} is no task, and would end"));
            continue;
        }
        for mount in container.mounts.iter().flatten() {
            if mount.r#type == "volume" && mount.driver == "local" {
                obstacles.push(format!(
                    "{name} would leave its volume {} behind",
                    mount.name
                ));
            }
        }
    }
    ensure!(
        obstacles.is_empty(),
        "{}: add --force to leave anyway",
        obstacles.join("; ")
    );
    Ok(())
}

async fn demote(manager: &Manager, name: &str, id: &str, timeout: Duration) -> Result<()> {
    if manager.node(id).await?.manager_status.is_none() {
        return Ok(());
    }
    report(name, "become a worker");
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

/// Removes a node that is gone for good, by its host name or id.
pub async fn remove_node(
    manager: &str,
    name: &str,
    timeout: Duration,
    access: &Access,
) -> Result<()> {
    let manager = Manager::open(manager, access).await?;
    let remove = async {
        manager.membership().await.context(Manager::ADVICE)?;
        let mut nodes = manager.nodes().await?;
        nodes.retain(|node| node.id == name || node.description.hostname == name);
        let node = match &nodes[..] {
            [node] => node,
            [] => bail!("the swarm has no node {name}"),
            _ => bail!("several nodes are called {name}: name one by its id"),
        };
        ensure!(
            node.status.state == "down" && !node.is_reachable_manager(),
            "{name} is not down: wait until it is, or take it out with pontoon node leave"
        );
        demote(&manager, name, &node.id, timeout).await?;
        manager.forget(&node.id).await
    };
    let result = remove.await;
    manager.close().await;
    result
}
