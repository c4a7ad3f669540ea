//! `docker swarm join`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine_types::{Error, Result, swarm as api};
use swarm::anywhere::{Report, encryption};
use swarm::ca::Identity;
use swarm::manager::Manager;
use swarm_wire::pb;
use tokio::time::timeout;
use tracing::info;

use super::start::{JOIN_TIMEOUT, NewMember};
use super::validate::remote_addrs;
use crate::addresses::{self, Addresses, Chooser, Followed};
use crate::convert::NODE_AVAILABILITY;
use crate::errors;
use crate::node::{Cluster, LocalNode, Member, Membership};
use crate::state_file::{self, StateFile};

impl Cluster {
    pub async fn join(&self, request: api::JoinRequest) -> Result<()> {
        let _transition = self.node.transition.lock().await;
        if let Some(member) = self.node.member()
            && member.manager.get().is_none()
            && !member.agent.status().borrow().connected
            && member.identity.is_token_of_own_swarm(&request.join_token)
        {
            return self
                .reconnect(
                    &member,
                    remote_addrs(request.remote_addrs.unwrap_or_default())?,
                )
                .await;
        }
        self.node.ensure_inactive()?;
        let managers = remote_addrs(request.remote_addrs.unwrap_or_default())?;
        if request.join_token.is_empty() {
            return Err(errors::from_ca(swarm::ca::Error::InvalidToken));
        }
        let manager = resolve(&managers[0]).await;
        let (addresses, followed) = Addresses::choose(
            &request.listen_addr,
            &request.advertise_addr,
            &request.data_path_addr,
            self.node.config.default_advertise_addr.as_deref(),
            |_| addresses::source_address(&manager.clone()?),
        )?;
        let path = (followed.chosen_by == Chooser::Node).then(|| pb::JoinPath {
            node_ip: addresses.local.to_string(),
            manager_addr: manager.unwrap_or_default(),
        });
        let join = Join {
            path,
            token: request.join_token,
            addresses,
            followed,
            availability: NODE_AVAILABILITY.value(&request.availability)?,
            managers,
        };
        let (done, outcome) = tokio::sync::oneshot::channel();
        let node = self.node.clone();
        let attempt = boxed::spawn(async move {
            let result = join.run(&node).await;
            if let Err(e) = &result {
                node.anywhere.stop().await;
                let _ = state_file::remove_dir(&node.config.dir);
                node.set_inactive(e.message.clone());
            }
            let _ = done.send(result);
        });
        self.node.set_membership(Membership::Pending(attempt));
        match timeout(JOIN_TIMEOUT, outcome).await {
            Ok(Ok(Ok(()))) => self.wait_for_tunnel().await,
            Ok(Ok(Err(e))) => {
                // The client receives the error, so `docker info` need not show it.
                self.node.set_inactive(String::new());
                Err(e)
            }
            Ok(Err(_)) => Err(Error::system("the attempt to join was cancelled")),
            Err(_) => Err(errors::join_timeout()),
        }
    }

    /// Waits until the scheduler knows that this node's tunnel works, if the swarm has or needs one.
    async fn wait_for_tunnel(&self) -> Result<()> {
        let Some(member) = self.node.member() else {
            return Ok(());
        };
        let mut status = member.agent.status();
        let switched_on = status.wait_for(|status| !status.node.iter().any(encryption::is_waiting));
        let _ = timeout(JOIN_TIMEOUT, switched_on).await;
        let _ = timeout(JOIN_TIMEOUT, self.node.anywhere.wait_while_in_doubt()).await;
        if let Some(problem) = member.tunnel_problem() {
            return Err(Error::unavailable(format!(
                "this node has joined the swarm, but {problem}"
            )));
        }
        let reported =
            status.wait_for(|status| status.node.as_ref().and_then(Report::problem_of).is_none());
        let _ = timeout(JOIN_TIMEOUT, reported).await;
        Ok(())
    }

    /// Tells a worker that has lost its managers where they are now. It keeps its id and its tasks.
    async fn reconnect(&self, member: &Member, managers: Vec<String>) -> Result<()> {
        member.agent.add_managers(managers);
        self.node.wait_until_connected(JOIN_TIMEOUT).await;
        let status = member.agent.status().borrow().clone();
        if status.connected {
            return Ok(());
        }
        Err(errors::already_in_swarm().context(format!(
            "no manager has taken this node back ({})",
            status.error
        )))
    }
}

/// An attempt to join, which may outlast the request.
struct Join {
    managers: Vec<String>,
    token: String,
    addresses: Addresses,
    followed: Followed,
    path: Option<pb::JoinPath>,
    availability: i32,
}

impl Join {
    async fn run(self, node: &Arc<LocalNode>) -> Result<()> {
        let dir = &node.config.dir;
        let identity = Identity::request(
            dir,
            &self.managers,
            &self.token,
            self.availability,
            self.path,
        )
        .await
        .map_err(errors::from_ca)?;
        info!(node = identity.node_id, "joined the swarm");
        let manager = if identity.is_manager() {
            let config = node.manager_config(&self.addresses);
            let manager = Manager::join(config, identity.clone(), &self.managers).await;
            Some(manager.map_err(errors::from_manager)?)
        } else {
            None
        };
        let member = NewMember {
            identity,
            manager,
            addresses: self.addresses,
            state: StateFile {
                remote_addr: self.managers[0].clone(),
                ..StateFile::default().with_addresses(&self.addresses, self.followed)
            },
            managers: self.managers,
            availability: self.availability,
        };
        node.anywhere
            .reach
            .is_joining
            .store(true, Ordering::Relaxed);
        node.start_member(member).await?;
        node.wait_until_connected(JOIN_TIMEOUT).await;
        Ok(())
    }
}

/// Returns the first address of `host:port`.
async fn resolve(remote: &str) -> Result<String> {
    let found = tokio::net::lookup_host(remote).await;
    let first = found.ok().and_then(|mut all| all.next());
    let host = host_port::split(remote).map_or(remote, |(host, _)| host);
    let unknown = || {
        Error::invalid(format!(
            "cannot resolve the manager's name: lookup {host}: no such host"
        ))
    };
    Ok(first.ok_or_else(unknown)?.to_string())
}
