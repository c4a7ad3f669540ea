//! This node's membership as `docker info` and `/_ping` show it.

use std::net::IpAddr;

use engine_types::swarm as api;
use swarm_wire::pb;

use super::warnings::warnings;
use crate::convert::cluster_info;
use crate::node::{Cluster, Membership};

impl Cluster {
    /// The `Swarm` section of `docker info`.
    pub async fn info(&self) -> api::Info {
        let mut info = api::Info {
            local_node_state: self.state_name().into(),
            ..Default::default()
        };
        let Some(member) = self.node.member() else {
            match &*self.node.membership() {
                Membership::Inactive { error } => info.error.clone_from(error),
                Membership::Locked => info.error = swarm::ca::Error::Locked.to_string(),
                _ => {}
            }
            return info;
        };
        let status = member.agent.status().borrow().clone();
        info.node_id.clone_from(&member.identity.node_id);
        info.node_addr = member.addresses.advertise.ip().to_string();
        info.error = status.error;
        info.warnings = Some(warnings(&member));
        info.remote_managers = Some(
            status
                .managers
                .iter()
                .map(|p| api::Peer {
                    node_id: p.node_id.clone(),
                    addr: p.addr.clone(),
                })
                .collect(),
        );
        if let Some(manager) = member.manager.get() {
            let problem = manager.store().status().borrow().problem.clone();
            info.error = problem.unwrap_or(info.error);
            // Also without a leader: this has to answer at once.
            let view = manager.view();
            info.control_available = true;
            info.nodes = i64::try_from(view.nodes.len()).unwrap_or(i64::MAX);
            info.managers = view
                .nodes
                .values()
                .filter(|n| n.role == i32::from(pb::NodeRole::Manager))
                .count() as i64;
            info.cluster = view.clusters.values().next().map(|c| cluster_info(c));
        }
        info
    }

    /// The `Swarm` header of `/_ping`: inactive, pending, error, locked, active/worker or active/manager.
    pub fn ping_header(&self) -> String {
        let role = match self.node.member() {
            Some(m) if m.manager.get().is_some() => "/manager",
            Some(_) => "/worker",
            None => "",
        };
        format!("{}{role}", self.state_name())
    }

    fn state_name(&self) -> &'static str {
        match &*self.node.membership() {
            Membership::Inactive { error } if error.is_empty() => "inactive",
            Membership::Inactive { .. } => "error",
            Membership::Locked => "locked",
            Membership::Pending(_) => "pending",
            Membership::Active(_) => "active",
        }
    }

    /// The address that other nodes send tunnelled packets to; `None` outside of a swarm.
    pub fn data_path_addr(&self) -> Option<IpAddr> {
        self.node.member().map(|m| m.addresses.data_path)
    }
}
