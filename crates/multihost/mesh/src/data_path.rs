//! Keeps the tunnel, this host's address in it, and gossip as they have to be for the hosts that are known now.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use disk::Survives;
use netstate::NetState;
use peer_gossip::{GOSSIP_PORT, PeerGossip};
use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::warn;
use tunnel::{Framing, KeyKind, PairKey, PeerStatus};

use crate::address::{HostId, PORT, VXLAN_PORT, address, is_inside};
use crate::device;
use crate::node::Node;
use crate::records::Records;

/// Longest packet in the tunnel. With all headers around it, it fits into 1460 bytes, the smallest MTU of the large clouds.
pub const MTU: u32 = 1398;
const INTERVAL: Duration = Duration::from_secs(2);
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
    key_file: PathBuf,
    pub gossip: Arc<Mutex<Option<PeerGossip>>>,
    current: Mutex<Current>,
}

#[derive(Default)]
struct Current {
    own: Option<Ipv4Addr>,
    peers: Peers,
    /// The keys in the key file.
    saved_keys: BTreeMap<HostId, Vec<PairKey>>,
}

/// How each other host is reached, and with which kind of key, by its address in the mesh.
pub type Peers = BTreeMap<Ipv4Addr, (PeerStatus, Option<KeyKind>)>;

impl DataPath {
    pub fn new(
        node: Arc<Node>,
        networks: cnm::Controller,
        kernel: NetState,
        tunnel: Arc<tunnel::Supervisor>,
        stand_in: stand_in::StandIn,
        counter: PathBuf,
        key_file: PathBuf,
    ) -> Self {
        Self {
            node,
            networks,
            kernel,
            tunnel,
            stand_in,
            counter,
            key_file,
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
                () = self.node.new_key.notified() => {}
                () = sleep(INTERVAL) => {}
            }
        }
    }

    pub async fn update(&self) -> Result<()> {
        let mut current = self.current.lock().await;
        let endpoints = self.own_endpoints(&current.peers);
        let describe = self.node.change(|own| {
            own.describe(|host| {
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
        let node = &self.node;
        let identity = (node.id, &node.private_key);
        let keys = node.keyring().configure(identity, &node.secret, records);
        // Other hosts use a key as soon as the tunnel has it, so the next daemon has to know it.
        if keys != current.saved_keys {
            let (path, keyring) = (self.key_file.clone(), node.keyring().clone());
            let save = move || disk::json::save(&path, &keyring, Survives::Crash);
            let saved = tokio::task::spawn_blocking(save).await?;
            saved.with_context(|| format!("cannot write {}", self.key_file.display()))?;
            current.saved_keys = keys;
        }
        let keys = &current.saved_keys;
        let config = self.tunnel_config(own, records, keys);
        let status = self.tunnel.configure(Some(config)).await?;
        let members = records.members().filter(|(id, _)| *id != node.id);
        let ids: BTreeMap<_, _> = members
            .map(|(id, host)| (address(host.number), id))
            .collect();
        let peers = status.peers.into_iter().filter_map(|peer| {
            let id = ids.get(&peer.address)?;
            node.keyring().observe(Instant::now(), *id, &peer);
            let key = peer.key.and_then(|key| keys.get(id)?.get(key.position));
            Some((peer.address, (peer, key.map(|key| key.kind))))
        });
        current.peers = peers.collect();
        Ok(())
    }

    fn tunnel_config(
        &self,
        own: Ipv4Addr,
        records: &Records,
        keys: &BTreeMap<HostId, Vec<PairKey>>,
    ) -> tunnel::Config {
        let peers = records.members().filter_map(|(id, host)| {
            Some(tunnel::Peer {
                address: address(host.number),
                keys: keys.get(&id)?.clone(),
                endpoints: host.endpoints.clone(),
            })
        });
        tunnel::Config {
            device: tunnel::device::NAME.into(),
            netns: None,
            listen: SocketAddr::new([0; 16].into(), PORT),
            vxlan_port: Some(VXLAN_PORT),
            framing: Framing::Mesh(tunnel::Mesh {
                address: own,
                counter: self.counter.clone(),
                control_port: PORT,
                peers: peers.collect(),
            }),
        }
    }

    /// Where other hosts may reach this one: at the addresses from which it sends to them, and at those by which they see it.
    fn own_endpoints(&self, peers: &Peers) -> BTreeSet<SocketAddr> {
        // A NAT can show each host another port, so there may be many.
        let direct = peers
            .values()
            .map(|(peer, _)| peer)
            .filter(|peer| !peer.relayed);
        let seen: BTreeSet<SocketAddr> = direct.filter_map(|peer| peer.seen_at).collect();
        let seen = seen.into_iter().take(MAX_SEEN);
        let seen = seen.map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
        let records = self.node.records();
        let others = records.members().filter(|(id, _)| *id != self.node.id);
        let remote = others.flat_map(|(_, host)| &host.endpoints);
        let sources = remote.filter_map(|remote| source(*remote));
        let sources = sources.map(|source| SocketAddr::new(source, PORT));
        { sources.chain(self.node.seen_addresses()) }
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
