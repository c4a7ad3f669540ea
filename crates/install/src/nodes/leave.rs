//! `pontoon node leave` and `rm`. Every host is checked before the first one changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use engine_types::container::Summary;
use engine_types::pontoon::VolumeCopy;
use engine_types::swarm::{ClusterInfo, Node, Service, Task};
use engine_types::system::Info;
use futures_util::future::join_all;

use super::logins::Login;
use super::manager::{ELECTION, Manager, address, retry, wait};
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
        if !self.force {
            check_global_services(manager, hosts).await?;
        }

        // All are drained first, so that no task moves twice.
        if let Err(error) = self.drain(manager, hosts).await {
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
        let login = Login::named_or_here(host);
        let connected = access.connect_as(&login).await;
        let (mut remote, _) = connected
            .map_err(|error| anyhow!("{error:#}. If it is gone for good, run pontoon node rm"))?;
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
        if !self.force {
            let mut running: Vec<Summary> = remote.get("/containers/json").await?;
            let tasks: Vec<Task> = manager.get("/tasks").await?;
            let services: Vec<Service> = manager.get("/services").await?;
            let mut found = idle_data(&mut remote, &node, &services, &tasks).await?;
            let mut copies: Vec<VolumeCopy> = manager.get("/pontoon/volumes").await?;
            copies.retain(|copy| copy.node_id == node.id);
            drop_mounts_without_data(&mut remote, &mut running, &tasks).await?;
            found.extend(last_replicas(&node.id, &services, &tasks));
            found.extend(obstacles(&running, &tasks, &copies));
            ensure!(
                found.is_empty(),
                "{}: add --force to leave anyway",
                found.join("; ")
            );
        }
        Ok((remote, node))
    }

    /// Waits until the tasks have ended, and their services have replaced them.
    async fn drain(&self, manager: &Manager, hosts: &[(Remote, Node)]) -> Result<()> {
        let before: Vec<Task> = manager.get("/tasks").await?;
        let services: Vec<Service> = manager.get("/services").await?;
        let swarm: ClusterInfo = manager.get("/swarm").await?;
        let limit = swarm.spec.orchestration.task_history_retention_limit;
        // A negative limit keeps all tasks.
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        let slots = moving_slots(hosts, &services, &before, limit);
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
        let mut first_seen = BTreeMap::new();
        let moved = wait(self.timeout + MONITOR, async || {
            let mut missing = slots.clone();
            let tasks: Vec<Task> = manager.get("/tasks").await?;
            for task in tasks.iter().filter(|task| is_running(task)) {
                ensure!(
                    !is_on(hosts, task) || task.service_id.is_empty(),
                    "a task of service {} has not stopped",
                    service_name(&services, &task.service_id)
                );
                let since = first_seen
                    .entry(task.id.clone())
                    .or_insert_with(Instant::now);
                if is_wanted(task) && since.elapsed() >= MONITOR {
                    missing.remove(&slot(task));
                }
            }
            for task in &tasks {
                if !is_on(hosts, task) && is_between_runs(task, &tasks) {
                    missing.remove(&slot(task));
                }
            }
            if let Some((id, _)) = missing.first() {
                let service = service_name(&services, id);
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

fn slot(task: &Task) -> (String, i64) {
    (task.service_id.clone(), task.slot)
}

fn is_on(hosts: &[(Remote, Node)], task: &Task) -> bool {
    hosts.iter().any(|(_, node)| node.id == task.node_id)
}

fn is_wanted(task: &Task) -> bool {
    ["ready", "running"].contains(&task.desired_state.as_str())
}

fn is_running(task: &Task) -> bool {
    task.status.state == "running"
}

/// Whether a node has prepared the task for the next run of a periodic service, whose last run has succeeded.
fn is_between_runs(task: &Task, tasks: &[Task]) -> bool {
    if task.desired_state != "ready" || task.status.state != "ready" {
        return false;
    }
    // A global service has no slots, but one task on each node.
    let is_former = |other: &&Task| {
        let is_same_place = task.slot > 0 || other.node_id == task.node_id;
        slot(other) == slot(task) && is_same_place && !is_wanted(other)
    };
    let former = tasks.iter().filter(is_former);
    let last = former.max_by_key(|other| &other.meta.created_at);
    last.is_some_and(|last| last.status.state == "complete")
}

/// A global service's task gets no replacement, so another node has to run one already.
async fn check_global_services(manager: &Manager, hosts: &[(Remote, Node)]) -> Result<()> {
    let services: Vec<Service> = manager.get("/services").await?;
    let tasks: Vec<Task> = manager.get("/tasks").await?;
    for service in services.iter().filter(|one| one.spec.mode.global.is_some()) {
        let own = || tasks.iter().filter(|task| task.service_id == service.id);
        // A node that is drained already has only former tasks.
        let has_run_here = own().any(|task| is_on(hosts, task));
        let mut others = own().filter(|task| !is_on(hosts, task) && is_wanted(task));
        let runs_elsewhere = others.any(|task| is_running(task) || is_between_runs(task, &tasks));
        ensure!(
            runs_elsewhere || !has_run_here,
            "no host was changed, because the global service {} runs on no other node: add --force to leave anyway",
            service.spec.annotations.name
        );
    }
    Ok(())
}

/// Says which replicated services may have data on the node, although they do not run there.
async fn idle_data(
    remote: &mut Remote,
    node: &Node,
    services: &[Service],
    tasks: &[Task],
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for service in services {
        let own = || tasks.iter().filter(|task| task.service_id == service.id);
        let here = || own().filter(|task| task.node_id == node.id);
        if service.spec.mode.replicated.is_none() || here().any(is_running) {
            continue;
        }
        let name = &service.spec.annotations.name;
        // Scaling down deletes the record of where a replica has run, so even this case gets a warning.
        let is_elsewhere = here().next().is_none() && own().any(is_running);
        let container = service.spec.task_template.container_spec.iter();
        for mount in container.flat_map(|one| one.mounts.iter().flatten()) {
            if mount.r#type != "bind" || mount.read_only {
                continue;
            }
            let path = fixed_part(&mount.source);
            if has_data(remote, path).await? != Some(true) {
                continue;
            }
            if is_elsewhere {
                let warning =
                    format!("warning: {name} runs on other nodes, and {path} stays behind");
                report(&remote.name, &warning);
            } else {
                found.push(format!(
                    "{name} may have data in {path}, which would stay behind"
                ));
            }
        }
    }
    Ok(found)
}

/// Returns the slots of the replicas that have to run elsewhere before the hosts leave. Former tasks count too: after
/// an earlier drain, a replacement may still wait for a node, or fail.
fn moving_slots(
    hosts: &[(Remote, Node)],
    services: &[Service],
    tasks: &[Task],
    history_limit: Option<usize>,
) -> BTreeSet<(String, i64)> {
    let takes_no_tasks = hosts
        .iter()
        .any(|(_, node)| node.spec.availability != "active");
    let mut histories: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in tasks {
        histories.entry(slot(task)).or_default().push(task);
    }
    histories.retain(|(id, _), history| {
        let service = services.iter().find(|service| service.id == *id);
        let Some(service) = service.filter(|service| service.spec.mode.replicated.is_some()) else {
            return false;
        };
        // After an earlier drain, the replacements may have used up the restart attempts.
        let last = history.iter().max_by_key(|task| &task.meta.created_at);
        let has_given_up = last.is_some_and(|last| {
            last.desired_state == "shutdown" && last.status.state != "complete"
        });
        let is_needed =
            history.iter().any(|task| is_wanted(task)) || takes_no_tasks && has_given_up;
        let has_run_here = history.iter().any(|task| is_on(hosts, task));
        // A replacement that keeps failing pushes the task of a drained or paused node out of the history.
        let policy = service.spec.task_template.restart_policy.as_ref();
        let limit = match policy.and_then(|policy| policy.max_attempts) {
            Some(attempts @ 1..) => usize::try_from(attempts.saturating_add(1)).ok(),
            _ => history_limit,
        };
        let is_full = limit.is_some_and(|limit| history.len() >= limit);
        is_needed && (has_run_here || takes_no_tasks && is_full)
    });
    histories.into_keys().collect()
}

/// Returns the folder above the first template in `path`, or all of a path that has none.
fn fixed_part(path: &str) -> &str {
    match path.split_once("{{") {
        Some((start, _)) => start.trim_end_matches(|letter| letter != '/'),
        None => path,
    }
}

async fn has_data(remote: &mut Remote, path: &str) -> Result<Option<bool>> {
    let answer = remote.ask(Request::HasData(path.into())).await?;
    Ok(serde_json::from_value(answer)?)
}

fn task_of<'a>(container: &Summary, tasks: &'a [Task]) -> Option<&'a Task> {
    let id = container.labels.as_ref()?.get("com.docker.swarm.task.id")?;
    tasks.iter().find(|task| task.id == *id)
}

/// An empty folder stays in the list, because a program may write its data when it stops.
async fn drop_mounts_without_data(
    remote: &mut Remote,
    running: &mut [Summary],
    tasks: &[Task],
) -> Result<()> {
    for container in running {
        if task_of(container, tasks).is_none_or(|task| task.slot == 0) {
            continue;
        }
        let mut kept = Vec::new();
        for mount in container.mounts.take().into_iter().flatten() {
            let is_written_bind = mount.r#type == "bind" && mount.rw;
            if !is_written_bind || has_data(remote, &mount.source).await?.is_some() {
                kept.push(mount);
            }
        }
        container.mounts = Some(kept);
    }
    Ok(())
}

/// Whether the task's restart policy may allow no replacement, for which a drain needs an attempt too. The API does not
/// show all that the leader goes by, so this may count more attempts than it does.
fn has_used_its_attempts(task: &Task, tasks: &[Task]) -> bool {
    let Some(policy) = &task.spec.restart_policy else {
        return false;
    };
    let Some(maximum @ 1..) = policy.max_attempts else {
        return false;
    };
    let created = |task: &Task| {
        let time = task.meta.created_at.as_str().parse::<jiff::Timestamp>();
        time.map_or(0, |time| time.as_nanosecond())
    };
    let mut starts: Vec<i128> = tasks
        .iter()
        .filter(|other| slot(other) == slot(task) && other.spec == task.spec)
        .map(created)
        .collect();
    starts.sort_unstable();
    let window = i128::from(policy.window.unwrap_or(0));
    // The first task is not a restart.
    let restarts = starts.into_iter().skip(1);
    let attempts = restarts.filter(|at| window == 0 || at + window > created(task));
    attempts.count() as u64 >= maximum
}

/// Says which replicas on the node would get no replacement, whether they run or still wait for their start.
fn last_replicas(node_id: &str, services: &[Service], tasks: &[Task]) -> Vec<String> {
    let mut found = Vec::new();
    let is_replica_here = |task: &&Task| task.node_id == node_id && task.slot > 0;
    for task in tasks
        .iter()
        .filter(is_replica_here)
        .filter(|task| is_wanted(task))
    {
        let policy = task.spec.restart_policy.as_ref();
        let reason = if policy.is_some_and(|policy| policy.condition == "none") {
            "has the restart condition none"
        } else if has_used_its_attempts(task, tasks) {
            "has used its restart attempts"
        } else {
            continue;
        };
        let service = service_name(services, &task.service_id);
        found.push(format!(
            "{service}.{} {reason}, and would not be replaced",
            task.slot
        ));
    }
    found
}

/// Says what would end for good, or lose its data. The containers and the copies are those of one node.
fn obstacles(running: &[Summary], tasks: &[Task], copies: &[VolumeCopy]) -> Vec<String> {
    let mut found = Vec::new();
    // A service that is scaled to 0, or that waits for this node, has no container here.
    let is_used = |copy: &&VolumeCopy| !copy.users.is_empty() && copy.has_data != Some(false);
    for copy in copies.iter().filter(is_used) {
        let users = copy.users.join(", ");
        found.push(format!(
            "the data of {users} in {} would stay behind",
            copy.name
        ));
    }
    for container in running {
        let first = container.names.iter().flatten().next();
        let name = first.unwrap_or(&container.id).trim_start_matches('/');
        let Some(task) = task_of(container, tasks) else {
            found.push(format!("{name} is no task, and would end"));
            continue;
        };
        if task.desired_state == "complete" {
            found.push(format!("the job {name} has not finished"));
            continue;
        }
        // A global service loses no replica, and the folders that it mounts are about this host.
        let is_replica = task.slot > 0;
        for mount in container.mounts.iter().flatten().filter(|mount| mount.rw) {
            let place = match mount.r#type.as_str() {
                "volume" if mount.driver == "local" => &mount.name,
                "bind" if is_replica => &mount.source,
                _ => continue,
            };
            let copy = copies.iter().find(|copy| copy.name == *place);
            if copy.is_none_or(|copy| copy.users.is_empty() && copy.has_data != Some(false)) {
                found.push(format!("the data of {name} in {place} would stay behind"));
            }
        }
    }
    found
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
        let mut nodes = manager.nodes().await?;
        // The other verbs take a login.
        let name = name.split_once('@').map_or(name, |(_, host)| host);
        nodes.retain(|node| {
            node.id == name || node.description.hostname == name || address(node) == name
        });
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

#[test]
fn whatever_would_end_or_lose_data_is_an_obstacle() {
    use serde_json::{Value, from_value, json};

    let found = |task: Value, mount: Value, copies: Value| {
        let container = json!({"Names": ["/db"], "Labels": {"com.docker.swarm.task.id": "t"}, "Mounts": [mount]});
        let copies: Vec<VolumeCopy> = from_value(copies).unwrap();
        obstacles(
            &[from_value(container).unwrap()],
            &[from_value(task).unwrap()],
            &copies,
        )
        .join("; ")
    };
    let replica = || json!({"ID": "t", "Slot": 1});
    let bind = |source: &str, rw: bool| json!({"Type": "bind", "Source": source, "RW": rw});
    let volume = || json!({"Type": "volume", "Name": "data", "Driver": "local", "RW": true});
    let copy = |users: &[&str]| json!([{"Name": "data", "Users": users}]);
    let job = json!({"ID": "t", "DesiredState": "complete"});
    for (task, mount, copies, expected) in [
        (
            replica(),
            volume(),
            json!([{"Name": "data", "HasData": false, "Users": ["db.1"]}]),
            "",
        ),
        (
            json!({"ID": "t"}),
            volume(),
            json!([]),
            "the data of db in data would stay behind",
        ),
        (replica(), bind("/etc/db", false), json!([]), ""),
        (json!({"ID": "t"}), bind("/var/log", true), json!([]), ""),
        (
            replica(),
            bind("/srv", true),
            json!([]),
            "the data of db in /srv would stay behind",
        ),
        (
            replica(),
            volume(),
            copy(&[]),
            "the data of db in data would stay behind",
        ),
        (
            replica(),
            volume(),
            copy(&["db.1"]),
            "the data of db.1 in data would stay behind",
        ),
        (
            replica(),
            json!({}),
            copy(&["idle.1"]),
            "the data of idle.1 in data would stay behind",
        ),
        (job, json!({}), json!([]), "the job db has not finished"),
        (
            json!({}),
            json!({}),
            json!([]),
            "db is no task, and would end",
        ),
    ] {
        assert_eq!(found(task, mount, copies), expected);
    }
}

#[test]
fn a_replica_without_restarts_is_found_before_it_runs() {
    use serde_json::{from_value, json};

    let task = |node: &str, slot: u8, desired: &str| {
        let spec = json!({"RestartPolicy": {"Condition": "none"}});
        let task = json!({"ServiceID": "db", "NodeID": node, "Slot": slot, "DesiredState": desired, "Spec": spec});
        from_value(task).unwrap()
    };
    let tasks = [
        task("here", 0, "running"),
        task("here", 1, "ready"),
        task("here", 2, "shutdown"),
        task("there", 3, "running"),
    ];
    assert_eq!(
        last_replicas("here", &[], &tasks),
        ["db.1 has the restart condition none, and would not be replaced"]
    );
}

#[test]
fn only_restarts_of_the_same_spec_within_the_window_are_attempts() {
    use serde_json::{from_value, json};

    let task = |minute: u8, maximum: u8, window_minutes: i64| -> Task {
        let policy = json!({"MaxAttempts": maximum, "Window": window_minutes * 60_000_000_000});
        let created = format!("2027-01-01T00:{minute:02}:00Z");
        from_value(json!({"Slot": 1, "CreatedAt": created, "Spec": {"RestartPolicy": policy}}))
            .unwrap()
    };
    for (maximum, window, expected) in [
        (0, 0, false),
        (2, 0, true),
        (3, 0, false),
        (2, 5, false),
        (2, 15, true),
    ] {
        let mut tasks = Vec::from([10, 20, 30].map(|minute| task(minute, maximum, window)));
        tasks.push(task(0, 9, 0));
        assert_eq!(
            has_used_its_attempts(&tasks[2], &tasks),
            expected,
            "{maximum} in {window}"
        );
    }
}
