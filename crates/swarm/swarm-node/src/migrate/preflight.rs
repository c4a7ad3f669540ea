//! Checks before a node is moved: lists what the user has to do first, and what makes the move impossible.

use std::path::Path;
use std::time::SystemTime;

use engine_types::{Result, id};
use swarm::agent::known_managers;
use swarm::ca::Identity;

use super::docker_data::{self, Container};
use super::files::load_identity;
use super::{DataRoots, MOVED_AWAY, Node, Plan, SWARM, addresses, manager_log};
use crate::membership::state_file;

impl DataRoots {
    /// Plans [`DataRoots::apply`]. Writes nothing.
    pub fn plan(&self) -> Plan {
        let mut plan = Plan {
            from: self.docker.clone(),
            to: self.pontoon.clone(),
            ..Default::default()
        };
        let (docker, pontoon) = (self.docker.join(SWARM), self.pontoon.join(SWARM));
        let moved_away = self.docker.join(MOVED_AWAY);
        if is_same_directory(&self.docker, &self.pontoon) {
            plan.refuse(format!(
                "{}: both engines cannot keep their data in one directory: give this engine another --data-root",
                self.docker.display()
            ));
        }
        if moved_away.exists() {
            plan.refuse(format!(
                "{}: this node was moved before; pontoon migrate --undo moves it back",
                moved_away.display()
            ));
        } else if !is_member(&docker) {
            plan.refuse(format!(
                "{}: dockerd is not in a swarm; if its data is elsewhere, use --from",
                docker.display()
            ));
        } else {
            match load_node(&docker) {
                Ok((node, identity)) => {
                    if identity.is_manager()
                        && let Err(error) = manager_log::read(&docker)
                    {
                        plan.refuse(error.message);
                    }
                    plan.node = Some(node);
                }
                Err(error) => plan.refuse(error.message),
            }
        }
        if is_member(&pontoon) {
            plan.refuse(format!(
                "{}: this engine is already in a swarm; leave it first (docker swarm leave)",
                pontoon.display()
            ));
        }
        match docker_data::containers(&self.docker) {
            Ok(containers) => {
                self.require_docker_stopped(&mut plan, &containers);
                match docker_data::not_moved(&self.docker, &containers) {
                    Ok(not_moved) => plan.not_moved = not_moved,
                    Err(error) => plan.refuse(error),
                }
            }
            Err(error) => plan.refuse(error),
        }
        self.require_pontoon_stopped(&mut plan);
        plan.afterwards = vec![
            format!("keep dockerd from starting again: systemctl disable docker.socket docker; start this engine: pontoon daemon --data-root {}", self.pontoon.display()),
            "Docker's firewall rules stay until the next boot, and its policy for forwarded packets blocks the ports that this engine \
             publishes. Reboot, or: for b in docker0 docker_gwbridge br-+; do iptables -A FORWARD -i $b -j ACCEPT; \
             iptables -A FORWARD -o $b -j ACCEPT; done"
                .into(),
        ];
        plan
    }

    /// Plans [`DataRoots::undo`]. Writes nothing.
    pub fn plan_undo(&self) -> Plan {
        let mut plan = Plan {
            from: self.pontoon.clone(),
            to: self.docker.clone(),
            ..Default::default()
        };
        let (docker, pontoon) = (self.docker.join(SWARM), self.pontoon.join(SWARM));
        let moved_away = self.docker.join(MOVED_AWAY);
        if is_member(&docker) {
            plan.refuse(format!(
                "{}: dockerd has joined a swarm since the move; leave it first (docker swarm leave)",
                docker.display()
            ));
        }
        match load_identity(&moved_away) {
            _ if !moved_away.exists() => plan.refuse(format!(
                "{}: no such directory: no node was moved from there",
                moved_away.display()
            )),
            // Docker's copy of the certificate may have expired since. That does not matter if this engine has a newer one.
            moved if is_member(&pontoon) => match load_node(&pontoon) {
                Ok((_, identity)) if has_expired(&identity) => plan.refuse(format!(
                    "{}: this node's certificate has expired, and Docker could not replace it: start this engine, which asks the managers for a new one",
                    pontoon.display()
                )),
                Ok((node, _)) => {
                    if let Ok(moved) = moved
                        && moved.node_id != node.id
                    {
                        plan.refuse(format!(
                            "this engine is now node {} in another swarm, not node {}, which was moved: leave that swarm first (docker swarm leave)",
                            node.id, moved.node_id
                        ));
                    }
                    plan.node = Some(node);
                }
                Err(error) => plan.refuse(error.message),
            },
            Ok(moved) if has_expired(&moved) => plan.refuse(format!(
                "{}: the certificate of the node that was moved has expired: remove this directory and join again with Docker",
                moved_away.display()
            )),
            // The node has left the swarm since, or a move was interrupted.
            Ok(moved) if moved.is_manager() && !manager_log::is_usable(&moved_away) => {
                plan.refuse(format!(
                    "this manager has left the swarm since the move, so Docker cannot continue as node {}: remove {} and join again with Docker",
                    moved.node_id,
                    moved_away.display()
                ));
            }
            Ok(_) => plan.node = load_node(&moved_away).ok().map(|(node, _)| node),
            Err(error) => plan.refuse(error.message),
        }
        if let Ok(containers) = docker_data::containers(&self.docker) {
            self.require_docker_stopped(&mut plan, &containers);
        }
        self.require_pontoon_stopped(&mut plan);
        plan.afterwards = vec!["start dockerd: systemctl enable --now docker.socket docker".into()];
        plan
    }

    /// If dockerd kept running, two engines would use the node's certificate, and its containers would lose their networks.
    fn require_docker_stopped(&self, plan: &mut Plan, containers: &[Container]) {
        let daemon = docker_data::dockerd_is_running(&self.docker);
        let names = |is_task: bool| {
            let running = containers
                .iter()
                .filter(|c| c.is_running && c.is_task == is_task);
            running
                .map(|c| c.name.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        let (tasks, standalone) = (names(true), names(false));
        if !daemon && (!tasks.is_empty() || !standalone.is_empty()) {
            plan.todo.push(format!(
                "containers are running although dockerd is not: start dockerd, so that they can be stopped cleanly: {tasks} {standalone}"
            ));
            return;
        }
        if !tasks.is_empty() {
            plan.todo.push(format!(
                "tasks run under dockerd and would be cut: {tasks}; move them to other nodes (on a manager: docker node update --availability drain {})",
                plan.node.as_ref().map_or("NODE", |node| &node.id)
            ));
        }
        if !standalone.is_empty() {
            plan.todo.push(format!(
                "containers run under dockerd and would be cut: {standalone}; stop them (docker stop)"
            ));
        }
        if daemon {
            plan.todo.push(format!(
                "dockerd runs on {}: stop it (systemctl stop docker.socket docker)",
                self.docker.display()
            ));
        }
    }

    /// This engine reads its membership only when it starts, and its running containers would lose their networks.
    fn require_pontoon_stopped(&self, plan: &mut Plan) {
        let dirs = std::fs::read_dir(self.exec.join("containers"));
        let running = dirs.into_iter().flatten().flatten().filter_map(|dir| {
            let id = dir.file_name().into_string().ok()?;
            let pid = std::fs::read_to_string(dir.path().join("pid")).ok()?;
            docker_data::container_is_running(pid.trim().parse().ok()?, &id)
                .then(|| id::short(&id).to_owned())
        });
        let running: Vec<String> = running.collect();
        if !running.is_empty() {
            plan.todo.push(format!(
                "containers run under this engine: {}; stop them (docker stop; tasks, on a manager: docker node update --availability drain {})",
                running.join(", "),
                plan.node.as_ref().map_or("NODE", |node| &node.id)
            ));
        }
        if docker_data::is_locked(&self.pontoon.join("engine.redb")) {
            plan.todo.push(format!(
                "this engine runs on {}: stop it (SIGTERM to pontoon daemon)",
                self.pontoon.display()
            ));
        }
    }
}

impl Plan {
    fn refuse(&mut self, reason: String) {
        self.refused.push(reason);
    }
}

fn load_node(dir: &Path) -> Result<(Node, Identity)> {
    let key = std::fs::read_to_string(dir.join("certificates/swarm-node.key"));
    if key.is_ok_and(|key| key.contains("ENCRYPTED")) {
        return Err(engine_types::Error::conflict(format!(
            "{}: this manager is locked (autolock): turn that off for the move (docker swarm update --autolock=false)",
            dir.display()
        )));
    }
    let identity = load_identity(dir)?;
    let managers = known_managers(dir);
    let state = state_file::load(dir)?.unwrap_or_default();
    if state.join_in_progress {
        return Err(engine_types::Error::conflict(format!(
            "{}: the node is still joining its swarm; wait for it",
            dir.display()
        )));
    }
    let state = addresses::complete(state, &managers)?;
    let node = Node {
        id: identity.node_id.clone(),
        swarm_id: identity.cluster_id.clone(),
        manager: identity.is_manager(),
        expires: format_time(identity.not_after()),
        managers,
        listen: state.listen_addr,
        advertise: state.advertise_addr,
        data_path: state.data_path_addr,
    };
    Ok((node, identity))
}

fn has_expired(identity: &Identity) -> bool {
    identity.not_after() <= SystemTime::now()
}

/// An engine that is not in a swarm has no such directory, or an empty one.
fn is_member(dir: &Path) -> bool {
    state_file::path(dir).exists() || dir.join("certificates").exists()
}

fn format_time(time: SystemTime) -> String {
    let since_epoch = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let seconds = i64::try_from(since_epoch.as_secs()).unwrap_or(i64::MAX);
    engine_types::Time::from_unix(seconds, 0)
        .as_str()
        .to_owned()
}

fn is_same_directory(a: &Path, b: &Path) -> bool {
    let canonical = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    canonical(a) == canonical(b)
}
