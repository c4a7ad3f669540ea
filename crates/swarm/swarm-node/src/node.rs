//! This node's membership in a swarm, and the parts that run while it is a member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use engine_types::Result;
use parking_lot::{Mutex, MutexGuard};
use swarm::agent::Agent;
use swarm::anywhere::{Report, encryption};
use swarm::ca::Identity;
use swarm::manager::{ControlClient, Manager};
use swarm_wire::pb;
use swarm_wire::pb::node_spec::Availability;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use crate::addresses::{Addresses, Followed};
use crate::anywhere::{Anywhere, Paths};
use crate::config::Config;
use crate::data::Ledger;
use crate::encryption::StatusRequest;
use crate::errors;
use crate::state_file;
use crate::tasks::NodeContext;

/// The swarm commands of the Engine API. `membership` has those about this node, `api` those that a manager answers.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) node: Arc<LocalNode>,
}

impl Cluster {
    /// Describes this node's tunnel and its path to each other node, also on a locked manager.
    pub async fn paths(&self) -> Result<Paths> {
        if !self.node.has_stored_membership() {
            return Err(errors::not_in_swarm());
        }
        Ok(self.node.anywhere.paths().await)
    }

    pub(crate) fn manager(&self) -> Result<Manager> {
        self.node.manager()
    }

    /// Makes changes, on whichever manager leads; an error if this node is not a manager.
    pub(crate) fn control(&self) -> Result<ControlClient> {
        self.node.control()
    }

    /// The managers' objects, with every change that any manager has confirmed before.
    pub(crate) async fn view(&self) -> Result<raft_store::State> {
        self.manager()?.read().await.map_err(errors::from_status)
    }
}

pub struct LocalNode {
    pub config: Config,
    pub engine: engine::Engine,
    pub ledger: Ledger,
    pub networks: cnm::Controller,
    pub anywhere: Arc<Anywhere>,
    /// Held during init, join, leave and shutdown: only one runs at a time.
    pub transition: tokio::sync::Mutex<()>,
    /// The node objects that clients have inspected last, the newest first.
    pub inspected_nodes: tokio::sync::Mutex<VecDeque<Arc<pb::Node>>>,
    /// The nodes whose changes this manager has not been able to write to the index.
    pub outdated_in_index: Mutex<BTreeSet<String>>,
    /// A node that has an image, by the id of each image that this manager is fetching.
    pub image_holders: Mutex<BTreeMap<String, String>>,
    membership: Mutex<Membership>,
}

pub enum Membership {
    /// Not in a swarm. `error` says why a membership could not be resumed, or is empty.
    Inactive {
        error: String,
    },
    /// This manager's files are encrypted, and wait for `docker swarm unlock`.
    Locked,
    /// Joining in the background.
    Pending(JoinHandle<()>),
    Active(Arc<Member>),
}

/// The parts that run while this node is in a swarm.
pub struct Member {
    pub identity: Identity,
    pub addresses: Addresses,
    pub followed: Followed,
    pub manager: OwnManager,
    pub agent: Agent,
    pub context: Arc<NodeContext>,
    /// For the process that encrypts packets between nodes.
    pub tunnel_status: mpsc::Sender<StatusRequest>,
    /// The nodes that gossip reaches, but VXLAN does not.
    pub silent_hosts: tokio::sync::watch::Receiver<Vec<std::net::IpAddr>>,
    pub _background: JoinSet<()>,
}

/// This node's manager, while it has one: it comes with a promotion and goes with a demotion. Clones share it.
#[derive(Clone, Default)]
pub struct OwnManager(Arc<Mutex<Option<Manager>>>);

impl OwnManager {
    pub fn get(&self) -> Option<Manager> {
        self.0.lock().clone()
    }

    pub fn replace(&self, manager: Option<Manager>) {
        *self.0.lock() = manager;
    }
}

/// The most nodes that a warning names.
pub const MAX_NAMED: usize = 10;

impl Member {
    /// Names the hosts that do not answer on the VXLAN port.
    pub fn closed_port_warning(&self) -> Option<String> {
        let silent = self.silent_hosts.borrow();
        let hosts = Vec::from_iter(silent.iter().take(MAX_NAMED).map(ToString::to_string));
        if hosts.is_empty() || self.context.anywhere.is_on() {
            return None;
        }
        let port = self.context.networks.vxlan_port();
        let port = port.unwrap_or(ipam::vxlan::DEFAULT_PORT);
        Some(format!(
            "WARNING: overlay networks and published ports do not reach the containers on {}. Open {port}/udp \
             between the nodes (4500/udp for an encrypted ingress network), also in the provider's firewall, or run `pontoon swarm anywhere on`",
            hosts.join(", ")
        ))
    }

    /// Says why this node's tunnel does not work, or why the node waits for it.
    pub fn tunnel_problem(&self) -> Option<String> {
        let status = self.agent.status();
        let status = status.borrow();
        let waiting = status
            .node
            .as_ref()
            .filter(|node| encryption::is_waiting(node));
        waiting
            .and_then(Report::problem_of)
            .or_else(|| self.context.anywhere.reach.problem())
    }

    pub fn is_drained(&self) -> bool {
        let status = self.agent.status();
        let status = status.borrow();
        let spec = status.node.as_ref().and_then(|node| node.spec.as_ref());
        spec.is_some_and(|spec| spec.availability() == Availability::Drain)
    }
}

impl LocalNode {
    pub fn new(
        config: Config,
        engine: engine::Engine,
        networks: cnm::Controller,
        anywhere: Arc<Anywhere>,
    ) -> Self {
        Self {
            ledger: Ledger::beside(&config.dir),
            config,
            engine,
            networks,
            anywhere,
            transition: tokio::sync::Mutex::new(()),
            inspected_nodes: Default::default(),
            outdated_in_index: Mutex::default(),
            image_holders: Mutex::default(),
            membership: Mutex::new(Membership::Inactive {
                error: String::new(),
            }),
        }
    }

    pub fn membership(&self) -> MutexGuard<'_, Membership> {
        self.membership.lock()
    }

    pub fn set_membership(&self, membership: Membership) {
        *self.membership() = membership;
    }

    pub fn set_inactive(&self, error: String) {
        self.set_membership(Membership::Inactive { error });
    }

    pub fn member(&self) -> Option<Arc<Member>> {
        match &*self.membership() {
            Membership::Active(member) => Some(member.clone()),
            _ => None,
        }
    }

    pub fn is_locked(&self) -> bool {
        matches!(&*self.membership(), Membership::Locked)
    }

    pub fn manager(&self) -> Result<Manager> {
        if self.is_locked() {
            return Err(errors::from_ca(swarm::ca::Error::Locked));
        }
        let member = self.member().ok_or_else(errors::no_swarm_to_manage)?;
        member.manager.get().ok_or_else(errors::not_manager)
    }

    pub fn control(&self) -> Result<ControlClient> {
        Ok(self.manager()?.control())
    }

    /// Whether the files of a membership exist. If this node is not a member all the same, the membership could not be resumed.
    pub fn has_stored_membership(&self) -> bool {
        // A file that cannot be examined may well be there.
        state_file::path(&self.config.dir)
            .try_exists()
            .unwrap_or(true)
    }

    /// Fails if this node is in a swarm, or joining one, or could not resume its membership: joining another swarm would
    /// overwrite the files.
    pub fn ensure_inactive(&self) -> Result<()> {
        match &*self.membership() {
            Membership::Inactive { .. } if !self.has_stored_membership() => {
                self.networks.check_swarm_allowed()
            }
            _ => Err(errors::already_in_swarm()),
        }
    }

    /// Returns whether there was a join in the background.
    pub fn abort_join(&self) -> bool {
        match &*self.membership() {
            Membership::Pending(attempt) => {
                attempt.abort();
                true
            }
            _ => false,
        }
    }
}
