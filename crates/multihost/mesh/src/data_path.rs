//! Keeps the tunnel, this host's address in it, and gossip as they have to be for the hosts that are known now.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use netstate::NetState;
use peer_gossip::{GOSSIP_PORT, PeerGossip};
use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::warn;
use tunnel::{Framing, PeerStatus, SwarmKey, SwarmPeer};

use crate::address::{PORT, VXLAN_PORT, address, is_inside};
use crate::device;
use crate::node::{Direction, Node};
use crate::records::{Records, Tunnel};

/// Longest packet in the tunnel. With all headers around it, it fits into 1460 bytes, the smallest MTU of the large clouds.
pub const MTU: u32 = 1398;
const INTERVAL: Duration = Duration::from_secs(2);
/// Beside Docker, systemd replaces a frozen service within this time. Until then the other hosts keep its containers.
const RESPITE: Duration = Duration::from_secs(12);
/// Addresses by which the tunnel's peers see this host, that others are told of.
const MAX_SEEN: usize = 8;

pub struct DataPath {
    node: Arc<Node>,
    networks: cnm::Controller,
    kernel: NetState,
    tunnel: Arc<tunnel::Supervisor>,
    stand_in: stand_in::StandIn,
    /// Says which packet numbers have been used.
    counter: PathBuf,
    excluded_interfaces: Vec<String>,
    pub gossip: Arc<Mutex<Option<PeerGossip>>>,
    current: Mutex<Current>,
}

#[derive(Default)]
struct Current {
    own: Option<Ipv4Addr>,
    peers: Peers,
}

/// The hosts to which there is a path and a key, by their addresses in the mesh.
pub type Peers = BTreeMap<Ipv4Addr, PeerStatus>;

impl DataPath {
    pub fn new(
        node: Arc<Node>,
        networks: cnm::Controller,
        kernel: NetState,
        tunnel: Arc<tunnel::Supervisor>,
        stand_in: stand_in::StandIn,
        counter: PathBuf,
        excluded_interfaces: Vec<String>,
    ) -> Self {
        Self {
            node,
            networks,
            kernel,
            tunnel,
            stand_in,
            counter,
            excluded_interfaces,
            gossip: Arc::default(),
            current: Mutex::default(),
        }
    }

    pub async fn peers(&self) -> Peers {
        self.current.lock().await.peers.clone()
    }

    pub async fn follow(self: Arc<Self>) {
        let mut records = self.node.follow_records();
        let mut last_error = String::new();
        loop {
            let error = match self.update().await {
                Ok(()) => String::new(),
                Err(error) => format!("{error:#}"),
            };
            if error != last_error && !error.is_empty() {
                warn!(
                    error,
                    "cannot configure the tunnel to other hosts of the mesh: trying again"
                );
            }
            last_error = error;
            tokio::select! {
                changed = records.changed() => if changed.is_err() { return },
                () = sleep(INTERVAL) => {}
            }
        }
    }

    pub async fn update(&self) -> Result<()> {
        let mut current = self.current.lock().await;
        let endpoints = self.own_endpoints(&current.peers);

        let describe = self.node.change(|own| {
            own.describe(|host| {
                self.update_openness(host.tunnel.get_or_insert_default(), &endpoints);
                host.endpoints = endpoints;
                host.name = cnm::host_name();
            })
        });
        describe.await?;
        let records = self.node.records();
        let own = self.node.own_address();
        if current.own != Some(own) {
            self.kernel.set("mesh", device::rows(own, MTU)).await?;
            self.networks.set_vtep(Some(own.into())).await;
        }
        self.configure_tunnel(&mut current, own, &records).await?;
        let mut gossip = self.gossip.lock().await;
        if current.own != Some(own) || gossip.is_none() {
            // It listens at the former address.
            if let Some(former) = gossip.take() {
                former.leave().await;
            }
            let settings = peer_gossip::Settings {
                node: self.node.id.to_string(),
                bind: own.into(),
                advertise: own.into(),
                vtep: own.into(),
                keys: vec![self.node.secret.key::<32>("gossip").into()],
                tunnel_netns: None,
                respite: RESPITE,
                is_moving: false,
            };
            let started = PeerGossip::start(settings, self.networks.clone(), self.stand_in.clone());
            *gossip = Some(started.await.map_err(|error| anyhow::anyhow!("{error}"))?);
        }
        current.own = Some(own);
        if let Some(gossip) = &*gossip {
            let others = records.members().filter(|(id, _)| *id != self.node.id);
            let others = others.map(|(_, host)| (address(host.number), GOSSIP_PORT).into());
            gossip.set_bootstrap(others.collect());
        }
        Ok(())
    }

    async fn configure_tunnel(
        &self,
        current: &mut Current,
        own: Ipv4Addr,
        records: &Records,
    ) -> Result<()> {
        let status = self
            .tunnel
            .configure(Some(self.tunnel_config(own, records)))
            .await?;
        let has_key = |peer: &PeerStatus| {
            peer.path
                .as_ref()
                .is_some_and(|path| path.key_age.is_some())
        };
        let reached = status
            .peers
            .into_iter()
            .filter(|peer| peer.endpoint.is_some() && has_key(peer));
        current.peers = reached.map(|peer| (peer.address, peer)).collect();
        Ok(())
    }

    fn tunnel_config(&self, own: Ipv4Addr, records: &Records) -> tunnel::Config {
        let node = &self.node;
        let mut hosts =
            tunnel::Swarm::alone(own, node.private_key.clone(), self.counter.clone(), PORT);
        hosts
            .excluded_interfaces
            .clone_from(&self.excluded_interfaces);
        for (id, host) in records.members() {
            let Some(public_key) = host.public_key else {
                continue;
            };
            let is_open = host.tunnel.as_ref().is_some_and(|tunnel| tunnel.is_open);
            // Any host may be the only one that reaches two others.
            let relay_rank = Some(u32::from(!is_open));
            if id == node.id {
                hosts.accepts_tcp = is_open;
                hosts.relay_rank = relay_rank;
                continue;
            }
            // `pontoon mesh ls` shows the best path to each host.
            hosts.probed.insert(address(host.number));
            hosts.peers.push(SwarmPeer {
                address: address(host.number),
                public_key,
                endpoints: host.endpoints.clone(),
                accepts_tcp: is_open,
                relay_rank,
            });
        }
        tunnel::Config {
            device: tunnel::device::NAME.into(),
            netns: None,
            listen: SocketAddr::new([0; 16].into(), PORT),
            vxlan_port: Some(VXLAN_PORT),
            framing: Framing::Mesh(tunnel::Mesh {
                hosts,
                password: SwarmKey {
                    tag: 0,
                    secret: node.secret.key::<32>("tunnel").into(),
                },
            }),
        }
    }

    /// A host is open if another has connected to its public address, or if nobody sees it behind a NAT that forwards nothing.
    fn update_openness(&self, own: &mut Tunnel, endpoints: &BTreeSet<SocketAddr>) {
        if self.node.connected().is_empty() {
            return;
        }
        let incoming = self.node.seen_addresses(Direction::Incoming);
        let dialled = own
            .dialled_at
            .into_iter()
            .chain(incoming.iter().map(SocketAddr::ip));
        own.dialled_at = dialled.max_by_key(|ip| !tunnel::is_private(*ip));
        let is_dialled = |at: &SocketAddr| own.dialled_at == Some(at.ip());
        own.is_open = endpoints
            .iter()
            .any(|at| is_dialled(at) && !tunnel::is_private(at.ip()))
            || endpoints
                .iter()
                .all(|at| is_dialled(at) || netstate::has_address(at.ip()));
    }

    /// Where other hosts may reach this one: at the addresses from which it sends to them, and at those by which they see it.
    fn own_endpoints(&self, peers: &Peers) -> BTreeSet<SocketAddr> {
        // A NAT can show each host another port, so there may be many.
        let direct = peers.values().filter(|peer| !peer.relayed);
        let seen: BTreeSet<SocketAddr> = direct.filter_map(|peer| peer.seen_at).collect();
        let seen = seen.into_iter().take(MAX_SEEN);
        let seen = seen.map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
        let records = self.node.records();
        let others = records.members().filter(|(id, _)| *id != self.node.id);
        let remote = others.flat_map(|(_, host)| &host.endpoints);
        let sources = remote.filter_map(|remote| source(*remote));
        let sources = sources.map(|source| SocketAddr::new(source, PORT));
        sources
            .chain(self.node.seen_addresses(Direction::Incoming))
            .chain(self.node.seen_addresses(Direction::Outgoing))
            .chain(seen)
            .collect()
    }
}

/// The address from which this host would send to another one. No packet is sent.
fn source(remote: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => [0; 4].into(),
        SocketAddr::V6(_) => [0; 16].into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(remote).ok()?;
    let own = socket.local_addr().ok()?.ip();
    (!own.is_loopback() && !is_inside(own)).then_some(own)
}
