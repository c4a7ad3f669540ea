//! Applies the directory to this node: first the tunnel, then the VTEP, then gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use engine_types::Result;
use netstate::NetState;
use peer_gossip::PeerGossip;
use stand_in::StandIn;
use swarm::anywhere::encryption::is_private;
use swarm::anywhere::{Directory, MAX_PUBLIC, Phase, Report, Switch};
use swarm::ca::Identity;
use tokio::net::TcpSocket;
use tokio::sync::{Mutex, Notify};
use tracing::{info, warn};
use tunnel::{PublicKey, Status, Supervisor};

use super::host_tunnel::{HostTunnel, NETNS, nodes_to_check};
use super::key::{Claim, Key};
use super::paths::Paths;
use super::reach::{Reach, other_managers};
use super::vtep;
use crate::addresses::{Addresses, Followed};
use crate::errors;
use crate::peer_exchange::GossipSlot;

const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRIES_PER_CHECK: usize = 5;
/// Twice the default `--away-grace`.
const MAX_KEY_DELAY: Duration = Duration::from_secs(600);
/// How long a path is probed for a user, and how many are at a time.
const PROBE_TIME: Duration = Duration::from_secs(30);
const MAX_PROBES: usize = 64;
/// How long the managers may ask whether new ports work.
const PORT_CHECK_TIME: Duration = Duration::from_secs(60);

/// This node's tunnel, VTEP and gossip agent. They outlast a restart of its agent and manager.
pub struct Anywhere {
    /// `<data-root>/swarm`
    dir: PathBuf,
    exec_root: PathBuf,
    tunnel: HostTunnel,
    networks: cnm::Controller,
    stand_in: StandIn,
    /// Locked before `gossip`.
    state: Mutex<State>,
    pub(crate) gossip: GossipSlot,
    pub(crate) gossip_started: Notify,
    pub(crate) reach: Reach,
}

#[derive(Default)]
struct State {
    node: String,
    key: Key,
    key_waits_until: Option<Instant>,
    directory: Arc<Directory>,
    /// The last directory with members, for a node that is switched off without a standby.
    last_members: Arc<Directory>,
    /// The host's addresses, once this node runs as a member.
    host: Option<(Addresses, Followed)>,
    vxlan_port: Option<u16>,
    gossip_keys: Vec<Vec<u8>>,
    /// Until when the path to each of these nodes is probed for a user.
    probes: BTreeMap<Ipv4Addr, Instant>,
    /// Until when nodes are probed as in standby, because the tunnel's ports have changed.
    checks_ports: Option<Instant>,
    /// The VTEP has moved, and the networks have yet to follow completely.
    is_vtep_moving: bool,
    /// The VTEP has moved, and gossip has yet to start again.
    is_gossip_moving: bool,
    /// Why the last attempt to apply all this has failed.
    error: Option<String>,
}

impl State {
    fn set_directory(&mut self, directory: Arc<Directory>) {
        if !directory.members.is_empty() {
            self.last_members = directory.clone();
        }
        let is_on = |directory: &Directory| directory.switch.phase == Phase::On;
        if is_on(&self.directory) && is_on(&directory) && self.directory.switch != directory.switch
        {
            self.checks_ports = Some(Instant::now() + PORT_CHECK_TIME);
        }
        self.directory = directory;
    }

    /// Lists the nodes that are probed for the switch.
    fn checked(&self) -> BTreeSet<Ipv4Addr> {
        if self.directory.switch.phase != Phase::Standby && self.checks_ports.is_none() {
            return BTreeSet::new();
        }
        nodes_to_check(&self.directory, &self.node)
    }

    fn address(&self) -> Option<Ipv4Addr> {
        Some(self.directory.members.get(&self.node)?.address())
    }

    /// A node that the directory lacks gets an address that leads nowhere, not the host's.
    fn vtep_in_tunnel(&self) -> Option<IpAddr> {
        let address = self.address().unwrap_or(tunnel::device::address(0));
        (self.directory.switch.phase == Phase::On).then_some(address.into())
    }
}

impl Anywhere {
    /// Resumes a tunnel that has outlasted the daemon, which needs neither a manager nor the unlock key.
    /// Call it before the containers are restored: that removes devices that nobody has declared.
    pub async fn restore(
        dir: PathBuf,
        exec_root: PathBuf,
        excluded_interfaces: Vec<String>,
        kernel: NetState,
        process: Supervisor,
        networks: cnm::Controller,
        stand_in: StandIn,
    ) -> Arc<Self> {
        let counter = dir.join("tunnel-packet-numbers");
        let node = Identity::stored_node_id(&dir).unwrap_or_default();
        let state = State {
            key: Key::restore(&dir, &exec_root, &node),
            node,
            ..State::default()
        };
        let this = Arc::new(Self {
            dir,
            exec_root,
            tunnel: HostTunnel {
                kernel,
                process,
                counter,
                excluded_interfaces,
            },
            networks,
            stand_in,
            state: state.into(),
            gossip: GossipSlot::default(),
            gossip_started: Notify::new(),
            reach: Reach::default(),
        });
        if let Err(error) = this.apply_stored().await {
            warn!(%error, "cannot resume the tunnel to the other nodes");
        }
        boxed::spawn(retry(Arc::downgrade(&this)));
        this
    }

    async fn apply_stored(&self) -> Result<()> {
        let mut state = self.state.lock().await;
        state.set_directory(self.stored_directory()?);
        state.vxlan_port = self.networks.vxlan_port();
        self.apply(&mut state).await;
        Ok(())
    }

    fn stored_directory(&self) -> Result<Arc<Directory>> {
        swarm::agent::stored_directory(&self.dir, Some(&self.exec_root)).map_err(errors::from_ca)
    }

    /// Whether VTEP and gossip are in the tunnel.
    pub(crate) fn is_on(&self) -> bool {
        self.networks.vtep_in_tunnel().is_some()
    }

    /// Opens a socket that reaches the nodes' addresses in the tunnel, while the switch is on.
    pub(crate) fn tcp_socket(&self) -> Option<TcpSocket> {
        if !self.is_on() {
            return None;
        }
        netstate::run_in_netns(&self.tunnel.netns(), TcpSocket::new_v4)
            .ok()?
            .ok()
    }

    /// Sets the VTEP of a member that starts.
    pub(crate) async fn start(
        &self,
        identity: &Identity,
        addresses: Addresses,
        followed: Followed,
    ) -> Result<()> {
        let mut state = self.state.lock().await;
        // A directory that cannot be read must not count as a switch that is off.
        state.set_directory(self.stored_directory()?);
        state.node.clone_from(&identity.node_id);
        state.key.follow_certificate(identity);
        state.host = Some((addresses, followed));
        self.apply(&mut state).await;
        Ok(())
    }

    /// A node whose daemon is away learns no new key, and would lose its tasks. So a change waits for such nodes, for a while.
    async fn key_to_report(&self, identity: &Identity) -> PublicKey {
        let mut state = self.state.lock().await;
        let wanted = state.key.follow_certificate(identity);
        let in_use = state
            .key
            .in_use
            .as_ref()
            .and_then(|key| key.public().ok())
            .unwrap_or(wanted);
        if in_use == wanted {
            state.key_waits_until = None;
            return wanted;
        }
        let now = Instant::now();
        if now < *state.key_waits_until.get_or_insert(now + MAX_KEY_DELAY)
            && let Some(gossip) = &*self.gossip.lock().await
            && gossip
                .away_nodes()
                .await
                .iter()
                .any(|node| *node != state.node)
        {
            return in_use;
        }
        // A key that has been reported is not taken back.
        state.key_waits_until = Some(now);
        wanted
    }

    /// Describes this node's tunnel for the managers.
    pub(crate) async fn report(&self, identity: &Identity, addresses: &Addresses) -> Report {
        let key = self.key_to_report(identity).await;
        let mut report = Report::new(key, addresses.advertise.ip(), addresses.data_path);
        report.problem = self.reach.problem();
        report.is_starting = !self.reach.has_worked();
        report.boot = Report::own_boot();
        let is_running = !self.state.lock().await.directory.switch.is_off();
        if identity.is_manager() && is_running && tunnel::is_private(report.advertise) {
            report.public =
                tunnel::public_addresses(&self.tunnel.excluded_interfaces).unwrap_or_default();
            // A host may have hundreds, and the label is short.
            report.public.truncate(MAX_PUBLIC);
        }
        report
    }

    /// Returns the switch that this node keeps on, although the managers have it off.
    pub(crate) async fn kept_switch(&self) -> Option<Switch> {
        let directory = &self.state.lock().await.directory;
        directory.is_kept_on.then_some(directory.switch)
    }

    /// Notes the leader's word on whether this host is the node. While no manager answers, it counts as the node unless it was refused.
    pub(crate) async fn set_claim(&self, answer: Option<Claim>) {
        let mut state = self.state.lock().await;
        let claim = match (answer, state.key.claim) {
            (None, Claim::Open) => Claim::Granted,
            (None, claim) | (Some(claim), _) => claim,
        };
        if std::mem::replace(&mut state.key.claim, claim) != claim && state.address().is_some() {
            self.apply(&mut state).await;
        }
    }

    /// Removes the tunnel and the VTEP of a node that is no member any more.
    pub(crate) async fn stop(&self) {
        self.leave_gossip().await;
        let mut state = self.state.lock().await;
        *state = State {
            key: std::mem::take(&mut state.key),
            ..State::default()
        };
        if let Err(error) = swarm::agent::remove_stored_directory(&self.exec_root) {
            warn!(%error, "the tunnel's directory is left over");
        }
        if self.is_on() {
            self.networks.translate_vteps(|_| None).await;
        }
        self.networks.set_vtep(None).await;
        self.apply(&mut state).await;
    }

    /// Completes a leave that was killed between two files. Otherwise the tunnel would keep its
    /// ports open, and this node would enter its next swarm with the former one's switch.
    pub(crate) async fn remove_leftovers(&self) -> Result<()> {
        if self.state.lock().await.directory.switch.is_off() {
            return Ok(());
        }
        self.stop().await;
        swarm::agent::remove_stored_directory(&self.dir).map_err(errors::from_ca)
    }

    /// Leaves gossip until a manager sends its keys again.
    pub(crate) async fn leave_gossip(&self) {
        self.state.lock().await.gossip_keys.clear();
        if let Some(gossip) = self.gossip.lock().await.take() {
            gossip.leave().await;
        }
    }

    /// Sets the VTEP again, whose interface may have appeared.
    pub(crate) async fn refresh(&self) {
        self.apply(&mut *self.state.lock().await).await;
    }

    pub(crate) async fn set_directory(self: Arc<Self>, directory: Arc<Directory>) {
        // A session that ends must not leave a move half done.
        let applied = boxed::spawn(async move {
            let mut state = self.state.lock().await;
            if state.host.is_some() && state.directory != directory {
                let was_kept_on = state.directory.is_kept_on;
                state.set_directory(directory);
                self.apply(&mut state).await;
                if was_kept_on != state.directory.is_kept_on {
                    self.reach.changed.notify_one();
                }
            }
        });
        let _ = applied.await;
    }

    /// Sets the swarm's VXLAN port; 0 means the default port.
    pub(crate) async fn set_vxlan_port(&self, port: u32) {
        let mut state = self.state.lock().await;
        if let Ok(port @ 1..) = u16::try_from(port)
            && state.vxlan_port.replace(port) != Some(port)
        {
            self.apply(&mut state).await;
        }
    }

    /// Starts gossip, or replaces its keys.
    pub(crate) async fn set_gossip_keys(&self, keys: Vec<Vec<u8>>) -> Result<()> {
        let mut state = self.state.lock().await;
        if let Some(gossip) = &*self.gossip.lock().await {
            gossip.set_keys(keys.clone());
        }
        state.gossip_keys = keys;
        self.start_gossip(&mut state).await
    }

    pub(crate) async fn paths(&self) -> Paths {
        let state = self.state.lock().await;
        let mut paths = Paths {
            switch: state.directory.switch,
            address: state.address(),
            error: state.error.clone(),
            ..Paths::default()
        };
        if paths.address.is_some() {
            let probed = state.checked();
            match self.configure_tunnel(&state).await {
                Ok(status) => {
                    paths.tcp_error = status.tcp_error;
                    paths.add_peers(status.peers, &state.directory, &probed);
                }
                Err(error) => paths.error = Some(error.message),
            }
        }
        paths
    }

    /// Waits until the tunnel works, if the swarm has one, or until it is clear why it does not.
    pub(crate) async fn wait_while_in_doubt(&self) {
        while self.reach.is_in_doubt() && self.reach.problem().is_none() {
            tokio::time::sleep(RETRY_AFTER / 10).await;
            let _ = self.configure_tunnel(&*self.state.lock().await).await;
        }
    }

    /// Has the tunnel look for the best path to these nodes for a while, even without traffic.
    pub(crate) async fn probe(&self, to: &[Ipv4Addr]) {
        let mut state = self.state.lock().await;
        let until = Instant::now() + PROBE_TIME;
        state
            .probes
            .extend(to.iter().take(MAX_PROBES).map(|node| (*node, until)));
        if state.probes.len() > MAX_PROBES {
            state.probes.retain(|_, end| *end == until);
        }
        self.apply(&mut state).await;
    }

    async fn apply(&self, state: &mut State) {
        let listed = state.directory.members.get(&state.node).map(|own| own.key);
        state.key.follow_directory(&state.node, listed);
        // The VTEP moves into the tunnel even if that does not work: packets are dropped then.
        let tunnel = self.configure_tunnel(state).await;
        if let Ok(Status {
            tcp_error: Some(error),
            ..
        }) = &tunnel
        {
            warn!(
                error,
                "nodes without UDP cannot reach this one: trying again"
            );
        }
        let vtep = self.set_vtep(state).await;
        let gossip = self.start_gossip(state).await;
        let error = tunnel
            .and(vtep)
            .and(gossip)
            .err()
            .map(|error| error.message);
        if let Some(error) = &error
            && state.error.is_none()
        {
            warn!(
                error,
                "overlay networks may not reach other nodes: trying again every second"
            );
        }
        state.error = error;
    }

    async fn configure_tunnel(&self, state: &State) -> Result<Status> {
        let mut probed = state.checked();
        probed.extend(state.probes.keys());
        if self.reach.is_in_doubt() {
            probed.extend(other_managers(&state.directory, &state.node));
        }
        let port = state.vxlan_port.unwrap_or(ipam::vxlan::DEFAULT_PORT);
        let status = self
            .tunnel
            .configure(
                &state.node,
                state.key.in_use.as_ref(),
                &state.directory,
                port,
                probed,
            )
            .await;
        if state.key.in_use.is_some() || state.address().is_none() {
            self.reach.observe(&state.directory, &state.node, &status);
        }
        status
    }

    async fn set_vtep(&self, state: &mut State) -> Result<()> {
        let in_tunnel = state.vtep_in_tunnel();
        if in_tunnel.is_none() && state.host.is_none() {
            return Ok(());
        }
        let moves = in_tunnel != self.networks.vtep_in_tunnel();
        if moves {
            if let Some(gossip) = self.gossip.lock().await.take() {
                gossip.stop().await;
            }
            self.stand_in.stop_following().await;
            let translation = vtep::translation(&state.last_members, in_tunnel.is_some());
            self.networks.translate_vteps(translation).await;
            state.is_vtep_moving = true;
            state.is_gossip_moving = true;
        }
        match (in_tunnel, &state.host) {
            (Some(address), _) if moves => self.networks.set_vtep_in_tunnel(address, NETNS).await,
            (None, Some((addresses, followed))) => {
                let was_private = self.networks.vtep().is_some_and(is_private);
                // Gossip brings the peers back, once the managers let this node send from its public address.
                if was_private && !is_private(addresses.data_path) {
                    self.stand_in.stop_following().await;
                    self.networks.translate_vteps(|_| None).await;
                }
                vtep::set_on_host(&self.networks, addresses, followed).await
            }
            _ => {}
        }
        if state.is_vtep_moving {
            let completed = self.networks.complete_vtep_move().await;
            // Its role has the former addresses.
            if moves {
                self.stand_in.relieve().await;
            }
            completed?;
            state.is_vtep_moving = false;
            info!(in_tunnel = in_tunnel.is_some(), "moved this node's VTEP");
        }
        Ok(())
    }

    async fn start_gossip(&self, state: &mut State) -> Result<()> {
        let Some((addresses, _)) = &state.host else {
            return Ok(());
        };
        let in_tunnel = state.vtep_in_tunnel();
        let lacks_address = in_tunnel.is_some() && state.address().is_none();
        let mut slot = self.gossip.lock().await;
        if slot.is_some() || state.gossip_keys.is_empty() || lacks_address {
            return Ok(());
        }
        let settings = peer_gossip::Settings {
            node: state.node.clone(),
            bind: in_tunnel.unwrap_or(addresses.listen.ip()),
            advertise: in_tunnel.unwrap_or(addresses.advertise.ip()),
            vtep: in_tunnel.unwrap_or(addresses.data_path),
            keys: state.gossip_keys.clone(),
            tunnel_netns: in_tunnel.is_some().then(|| self.tunnel.netns()),
            respite: Duration::ZERO,
            is_moving: state.is_gossip_moving,
        };
        let started = PeerGossip::start(settings, self.networks.clone(), self.stand_in.clone());
        *slot = Some(started.await?);
        state.is_gossip_moving = false;
        self.gossip_started.notify_one();
        Ok(())
    }
}

/// Repeats what has failed, ends the probes whose time is up, and looks whether the tunnel still works.
async fn retry(anywhere: Weak<Anywhere>) {
    for round in (0..RETRIES_PER_CHECK).cycle() {
        tokio::time::sleep(RETRY_AFTER).await;
        let Some(anywhere) = anywhere.upgrade() else {
            return;
        };
        let mut state = anywhere.state.lock().await;
        let now = Instant::now();
        let ended = state.probes.extract_if(.., |_, end| *end <= now).count();
        let checked = state.checks_ports.take_if(|end| *end <= now);
        if state.error.is_some() || ended > 0 || checked.is_some() {
            anywhere.apply(&mut state).await;
        } else if anywhere.is_on() && (round == 0 || anywhere.reach.is_in_doubt()) {
            // `reach` takes note of the result.
            let _ = anywhere.configure_tunnel(&state).await;
        }
    }
}
