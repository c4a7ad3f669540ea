//! Starts what a member of a swarm runs: after init and join, and again after each restart of the daemon.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use cnm::model::Scope;
use engine::toolkit::ImageStore;
use engine_types::{Error, Result};
use swarm::agent::{self, Agent};
use swarm::ca::{Identity, UnlockKey};
use swarm::manager::{self, Manager};
use swarm_wire::pb;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::warn;

use super::data_path::find_silent_hosts;
use super::moved::{follow_address, note_interface, on_same_interfaces};
use super::role::Role;
use crate::addresses::{self, Addresses};
use crate::anywhere::{Anywhere, forward_manager_port};
use crate::api::switch_on_when_needed;
use crate::config::Config;
use crate::control_plane::{SwarmControlPlane, reclaim_addresses};
use crate::encryption::encrypt_tunnels;
use crate::images::{remove_unused, replicate};
use crate::node::{Cluster, LocalNode, Member, Membership, OwnManager};
use crate::peer_exchange::Contacts;
use crate::state_file::{self, StateFile};
use crate::tasks::{NodeContext, NodeExecutor};
use crate::{errors, peer_exchange};

/// How long init and join wait for a session with a manager. After that they go on in the background.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the list of nodes to join gossip through is renewed although the managers have not changed.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_secs(10);
/// How often the leader hears which nodes have a stand-in.
const AWAY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two attempts to resume a membership: the external store, the right time or an address may be missing.
const RESUME_INTERVAL: Duration = Duration::from_secs(3);
/// How long a session may seem to be open after its manager has gone.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// A node that has its certificate but does not run as a member yet.
pub struct NewMember {
    pub identity: Identity,
    /// `None` on a worker.
    pub manager: Option<Manager>,
    pub addresses: Addresses,
    pub state: StateFile,
    /// `host:port` of the known managers.
    pub managers: Vec<String>,
    pub availability: i32,
}

impl Cluster {
    /// Resumes the membership whose files are in `config.dir`. If that fails the daemon starts all the same and keeps
    /// trying, and `docker info` shows the error.
    pub async fn start(
        config: Config,
        engine: engine::Engine,
        networks: cnm::Controller,
        anywhere: Arc<Anywhere>,
    ) -> Result<Self> {
        let node = Arc::new(LocalNode::new(config, engine, networks, anywhere));
        node.keep_pinned_images();
        if let Err(e) = node.resume(false, None).await {
            warn!(error = %e, "cannot resume this node's membership in the swarm");
            node.keep_resuming(&e, None);
        }
        boxed::spawn(follow_address(Arc::downgrade(&node)));
        Ok(Self { node })
    }

    /// Whether this node is in a swarm, even if it is locked or could not resume its membership.
    pub fn has_membership(&self) -> bool {
        self.node.has_stored_membership()
    }

    /// Starts a manager whose files are encrypted.
    pub async fn unlock(&self, key: &str) -> Result<()> {
        let _transition = self.node.transition.lock().await;
        if !self.node.is_locked() {
            self.manager()?;
            return Err(Error::conflict("swarm is not locked"));
        }
        let key = UnlockKey::parse(key).map_err(errors::from_ca)?;
        if let Err(e) = self.node.resume(false, Some(&key)).await {
            self.node.keep_resuming(&e, Some(key));
            return Err(Error::system(format!(
                "swarm component could not be started: {e}"
            )));
        }
        match self.node.is_locked() {
            true => Err(errors::wrong_unlock_key()),
            false => Ok(()),
        }
    }
}

impl LocalNode {
    /// Starts what a member runs from its files. `alone`: its manager is the only one from now on. `unlock_key`
    /// decrypts the files of a locked manager, which stays locked without it.
    pub async fn resume(
        self: &Arc<Self>,
        alone: bool,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<()> {
        let dir = &self.config.dir;
        let Some(state) = state_file::load(dir)? else {
            self.networks.set_ingress(None).await?;
            return self.anywhere.remove_leftovers().await;
        };
        self.networks.check_swarm_allowed()?;
        let addresses = state.addresses().ok_or_else(|| {
            Error::system(format!(
                "{}: addresses are missing or invalid",
                state_file::path(dir).display()
            ))
        })?;
        let followed = state.interfaces.clone();
        let addresses = on_same_interfaces(addresses, &followed, &addresses::interfaces()?);
        let state = state.with_addresses(&addresses, followed);
        let identity = Identity::unlock(dir, unlock_key);
        if let Err(swarm::ca::Error::Locked) = identity {
            warn!("this manager is locked: unlock it with `docker swarm unlock`");
            self.set_membership(Membership::Locked);
            return Ok(());
        }
        let Some(identity) = identity.map_err(errors::from_ca)? else {
            return Err(Error::system(format!(
                "{}: this node's certificate is missing: leave the swarm and join again",
                dir.display()
            )));
        };
        let own = addresses.advertise.to_string();
        let others = agent::known_managers(dir).iter().any(|addr| *addr != own);
        // A node that was promoted just before it stopped has no store yet: it joins the managers now.
        let manager = if identity.is_manager() && (dir.join("raft").exists() || !others) {
            let (config, identity) = (self.manager_config(&addresses), identity.clone());
            let manager = match alone {
                true => Manager::restart_alone(config, identity).await,
                false => Manager::restart(config, identity).await,
            };
            Some(manager.map_err(errors::from_manager)?)
        } else {
            None
        };
        let known_manager = match &manager {
            Some(_) => own,
            None => state.remote_addr.clone(),
        };
        self.start_member(NewMember {
            identity,
            manager,
            addresses,
            state,
            managers: vec![known_manager],
            availability: 0,
        })
        .await
    }

    /// Shows why the membership could not be resumed, and tries again in the background.
    pub fn keep_resuming(self: &Arc<Self>, error: &Error, unlock_key: Option<UnlockKey>) {
        self.set_inactive(error.message.clone());
        boxed::spawn(resume_later(Arc::downgrade(self), unlock_key));
    }

    pub fn manager_config(&self, addresses: &Addresses) -> manager::Config {
        manager::Config {
            dir: self.config.dir.clone(),
            listen: addresses.listen,
            advertise: addresses.advertise,
            external: self.config.swarm_store.clone(),
            excluded: self.networks.excluded_subnets().to_vec(),
            plugins: Some(Arc::new(self.config.plugins.clone())),
        }
    }

    /// On failure, the manager is stopped, so that the next attempt gets its port and its store.
    pub async fn start_member(self: &Arc<Self>, new: NewMember) -> Result<()> {
        let manager = new.manager.clone();
        let started = self.start_parts(new).await;
        if started.is_err()
            && let Some(manager) = manager
        {
            manager.stop().await;
        }
        started
    }

    async fn start_parts(self: &Arc<Self>, new: NewMember) -> Result<()> {
        let NewMember {
            identity,
            manager,
            addresses,
            mut state,
            ..
        } = new;
        note_interface(&mut state.interfaces, &addresses, &addresses::interfaces()?);
        state_file::save(&self.config.dir, &state)?;
        let (forget, forgotten) = tokio::sync::mpsc::unbounded_channel();
        let context = Arc::new(NodeContext::new(
            self.engine.clone(),
            self.ledger.clone(),
            identity.clone(),
            self.networks.clone(),
            self.anywhere.clone(),
            self.config.exec_root.clone(),
            forget,
        ));
        let followed = state.interfaces.clone();
        self.anywhere.start(&identity, addresses, followed).await?;
        let agent_config = agent::Config {
            dir: self.config.dir.clone(),
            exec_root: Some(self.config.exec_root.clone()),
            managers: new.managers,
            own_manager: None,
            availability: new.availability,
        };
        let executor = Arc::new(NodeExecutor {
            context: context.clone(),
            config: self.config.clone(),
            identity: identity.clone(),
            addresses,
            plugins: self.config.plugins.follow().await,
        });
        let agent = Agent::start(agent_config, identity.clone(), executor)
            .await
            .map_err(errors::from_ca)?;
        agent.offer_engine(self.config.engine_api.clone(), self.config.manager_access);
        context
            .images
            .set_agent(&agent, Arc::new(Arc::downgrade(self)));
        let role = Role {
            identity: identity.clone(),
            agent: agent.clone(),
            config: self.manager_config(&addresses),
            manager: OwnManager::default(),
            events: self.engine.events().clone(),
            images: context.served_images.clone(),
        };
        if let Some(manager) = manager {
            role.adopt(manager);
        }
        let manager = role.manager.clone();
        let mut background = JoinSet::new();
        background.spawn(boxed::future(role.follow()));
        let own = manager.clone();
        background.spawn(boxed::future(replicate(
            context.images.clone(),
            move || own.get(),
        )));
        let own = manager.clone();
        background.spawn(boxed::future(forward_manager_port(
            self.anywhere.clone(),
            addresses.listen,
            move || own.get().is_some(),
        )));
        let own = manager.clone();
        let status = agent.status();
        let knows_needs = move || {
            let status = status.borrow();
            let role = status.node.as_ref().map(pb::Node::role);
            status.connected && (role == Some(pb::NodeRole::Worker) || own.get().is_some())
        };
        background.spawn(boxed::future(remove_unused(
            ImageStore::new(&self.engine),
            context.needed_images.clone(),
            knows_needs,
        )));
        background.spawn(boxed::future(switch_on_when_needed(Arc::downgrade(self))));
        background.spawn(boxed::future(report_away_nodes(
            manager.clone(),
            context.clone(),
        )));
        background.spawn(boxed::future(update_gossip_bootstrap(
            agent.clone(),
            manager.clone(),
            context.clone(),
            addresses,
        )));
        let (tunnel_status, requests) = mpsc::channel(1);
        background.spawn(boxed::future(encrypt_tunnels(
            self.networks.clone(),
            context.tunnel_keys.subscribe(),
            self.config.tunnels.clone(),
            self.config.dir.clone(),
            requests,
        )));
        let networks = self.networks.clone();
        background.spawn(boxed::future(async move {
            networks.follow_path_mtus(addresses.local).await
        }));
        let networks = self.networks.clone();
        background.spawn(boxed::future(
            async move { networks.follow_offloads().await },
        ));
        let (silent, silent_hosts) = tokio::sync::watch::channel(Vec::new());
        background.spawn(boxed::future(find_silent_hosts(
            self.networks.clone(),
            silent,
        )));
        background.spawn(boxed::future(reclaim_addresses(agent.clone(), forgotten)));
        self.set_membership(Membership::Active(Arc::new(Member {
            identity,
            addresses,
            followed: state.interfaces,
            manager,
            agent,
            context,
            tunnel_status,
            silent_hosts,
            _background: background,
        })));
        let networks = Arc::new(SwarmControlPlane(Arc::downgrade(self)));
        self.networks
            .set_control_plane(Scope::Swarm, Some(networks));
        Ok(())
    }

    /// Waits until the managers have registered this node as ready.
    pub async fn wait_until_connected(&self, limit: Duration) {
        let Some(member) = self.member() else { return };
        let mut status = member.agent.status();
        let ready = tokio::time::timeout(limit, status.wait_for(|s| s.connected)).await;
        if !matches!(ready, Ok(Ok(_))) {
            warn!("no session with a manager yet: trying again in the background");
        }
    }
}

/// The external store may start after this daemon, as when all hosts were switched off. A full
/// disk may get room.
async fn resume_later(node: Weak<LocalNode>, unlock_key: Option<UnlockKey>) {
    loop {
        tokio::time::sleep(retry::jittered(RESUME_INTERVAL)).await;
        let Some(node) = node.upgrade() else { return };
        let _transition = node.transition.lock().await;
        let is_inactive = matches!(&*node.membership(), Membership::Inactive { .. });
        if !is_inactive || !node.has_stored_membership() {
            return;
        }
        match node.resume(false, unlock_key.as_ref()).await {
            Ok(()) => return,
            Err(e) => node.set_inactive(e.message),
        }
    }
}

/// Tells the leader, if it is here, which nodes have a stand-in in gossip, and passes its answer on
/// to these.
async fn report_away_nodes(manager: OwnManager, context: Arc<NodeContext>) {
    loop {
        tokio::time::sleep(AWAY_INTERVAL).await;
        if let Some(gossip) = &mut *context.gossip.lock().await {
            let to_stop = match manager.get() {
                Some(manager) => manager.note_away_nodes(&gossip.away_nodes().await),
                None => Default::default(),
            };
            gossip.tell_to_stop(to_stop).await;
        }
    }
}

/// Keeps gossip informed of the nodes that it can join through: the managers. The only manager of a swarm has no other manager
/// to join through, so it uses a few of the other nodes. After its restart they take it for dead and might not contact it for
/// half a minute.
///
/// In return, gossip or the tunnel tells this node where the managers may be if all have moved.
async fn update_gossip_bootstrap(
    agent: Agent,
    manager: OwnManager,
    context: Arc<NodeContext>,
    addresses: Addresses,
) {
    let mut directory = agent.directory();
    let mut status = agent.status();
    let mut first_seen = BTreeMap::new();
    let mut last_session = Instant::now();
    loop {
        let (managers, connected) = {
            let status = status.borrow_and_update();
            (status.managers.clone(), status.connected)
        };
        let in_tunnel = context.networks.vtep_in_tunnel();
        let members = directory.borrow_and_update().clone();
        let contacts = Contacts {
            own: in_tunnel.unwrap_or(addresses.advertise.ip()),
            tunnel: in_tunnel.is_some().then_some(&members),
        };
        let mut nodes = contacts.managers(&managers);
        if let (true, Some(manager)) = (nodes.is_empty(), manager.get()) {
            nodes = contacts.some_nodes(&manager.view());
        }
        if in_tunnel.is_some() && !connected {
            let paths = context.anywhere.paths().await;
            let hosts = paths.hosts_of_managers(&members);
            agent.add_managers(peer_exchange::managers_at(hosts.iter(), &managers));
        }
        if let Some(gossip) = &*context.gossip.lock().await
            && in_tunnel == context.networks.vtep_in_tunnel()
        {
            gossip.set_managers(contacts.managers(&managers));
            gossip.set_bootstrap(nodes);
            let mut peers = gossip.agent.cluster_peers().await;
            peers.retain(|peer| !tunnel::device::is_inside(peer.addr));
            let now = Instant::now();
            let times = peers.into_iter().map(|peer| {
                let time = first_seen.get(&peer.addr).copied();
                (peer.addr, time.unwrap_or(now))
            });
            first_seen = times.collect();
            if connected {
                last_session = now;
            } else {
                // A new node may be the manager, at another address.
                let new = first_seen
                    .iter()
                    .filter(|(_, seen)| **seen + SESSION_TIMEOUT > last_session);
                agent.add_managers(peer_exchange::managers_at(
                    new.map(|(node, _)| node),
                    &managers,
                ));
            }
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            changed = directory.changed() => if changed.is_err() { return },
            () = context.anywhere.gossip_started.notified() => {}
            () = tokio::time::sleep(BOOTSTRAP_INTERVAL) => {}
        }
    }
}
