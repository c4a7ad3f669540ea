//! Checks before a node is moved: what makes the move impossible.

use std::path::Path;
use std::time::SystemTime;

use engine_types::Result;
use swarm::agent::{known_managers, stored_directory};
use swarm::anywhere::Phase;
use swarm::ca::Identity;

use super::files::{is_member, load_identity};
use super::{DataRoots, MOVED_AWAY, Node, Plan, SWARM, addresses, manager_log};
use crate::folders::is_same_mount;
use swarm_node::state_file;

impl DataRoots {
    /// Plans [`DataRoots::apply`]. Writes nothing.
    pub fn plan(&self) -> Plan {
        let mut plan = Plan::default();
        let docker = self.docker.join(SWARM);
        let pontoon = self.pontoon.join(SWARM);
        if !is_member(&docker) {
            return plan;
        }
        if !docker.is_symlink() && !is_same_mount(&docker, &self.docker) {
            plan.refuse(format!(
                "{} is a mount point, and cannot be set aside: stop Docker, and move its files into a plain directory",
                docker.display()
            ));
        }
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
        if self.is_moved() {
            plan.refuse(format!(
                "{}: a node was moved before; pontoon migrate --undo moves it back",
                self.docker.join(MOVED_AWAY).display()
            ));
        } else if is_member(&pontoon) {
            plan.refuse(format!(
                "{}: Pontoon is already in a swarm; leave it first (docker swarm leave)",
                pontoon.display()
            ));
        }
        plan
    }

    /// Plans [`DataRoots::undo`]. Writes nothing.
    pub fn plan_undo(&self) -> Plan {
        let mut plan = Plan::default();
        if !self.is_moved() {
            return plan;
        }
        let docker = self.docker.join(SWARM);
        let pontoon = self.pontoon.join(SWARM);
        let moved_away = self.docker.join(MOVED_AWAY);
        if is_member(&docker) {
            plan.refuse(format!(
                "{}: dockerd has joined a swarm since the move; leave it first (docker swarm leave)",
                docker.display()
            ));
        }
        match stored_directory(&pontoon, None) {
            Ok(directory) if directory.switch.phase == Phase::Off => {}
            Ok(_) => plan.refuse(
                "Docker cannot use this swarm's tunnel: run pontoon swarm anywhere off on a \
                 manager while Pontoon runs here"
                    .into(),
            ),
            Err(error) => plan.refuse(error.to_string()),
        }
        match load_identity(&moved_away) {
            // Docker's copy of the certificate may have expired since. That does not matter if Pontoon has a newer one.
            moved if is_member(&pontoon) => match load_node(&pontoon) {
                Ok((_, identity)) if has_expired(&identity) => plan.refuse(format!(
                    "{}: this node's certificate has expired, and Docker could not replace it: start Pontoon, which asks the managers for a new one",
                    pontoon.display()
                )),
                Ok((node, identity)) => {
                    if let Err(error) = manager_log::check_joined(&identity) {
                        plan.refuse(error.message);
                    }
                    if let Ok(moved) = moved
                        && moved.node_id != node.id
                    {
                        plan.refuse(format!(
                            "Pontoon is now node {} in another swarm, not node {}, which was moved: leave that swarm first (docker swarm leave)",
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
        plan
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

fn format_time(time: SystemTime) -> String {
    let since_epoch = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let seconds = i64::try_from(since_epoch.as_secs()).unwrap_or(i64::MAX);
    engine_types::Time::from_unix(seconds, 0)
        .as_str()
        .to_owned()
}
