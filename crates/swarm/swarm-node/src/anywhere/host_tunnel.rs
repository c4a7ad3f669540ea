//! The tunnel's namespace, device and process.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use engine_types::{Error, Result};
use netstate::{NetState, Ns, Row};
use swarm::anywhere::{Directory, Member};
use tunnel::{Config, Framing, HostKey, Status, Supervisor, Swarm, SwarmPeer, device};

/// The name of the network namespace, and the owner of its rows.
pub const NETNS: &str = "anywhere";
/// Containers keep their MTU: the process cuts packets to the size that each path carries.
const MTU: u32 = 1500;
/// Each node that is probed in standby costs a ping a second.
const MAX_PROBED: usize = 32;

pub struct HostTunnel {
    pub kernel: NetState,
    pub process: Supervisor,
    /// The file of used packet numbers.
    pub counter: PathBuf,
    pub excluded_interfaces: Vec<String>,
}

impl HostTunnel {
    pub fn netns(&self) -> PathBuf {
        self.kernel.netns_path(&Ns::Named(NETNS.into()))
    }

    /// Runs the tunnel if the directory has this node, and removes it otherwise. Without a key, its device drops all packets.
    pub async fn configure(
        &self,
        node: &str,
        key: Option<&HostKey>,
        directory: &Directory,
        vxlan_port: u16,
        probed: BTreeSet<Ipv4Addr>,
    ) -> Result<Status> {
        let failed = |error| Error::system(format!("{error:#}"));
        let Some(own) = directory.members.get(node) else {
            let stopped = self.process.configure(None).await;
            self.kernel
                .set(NETNS, Vec::new())
                .await
                .map_err(Error::system)?;
            return stopped.map_err(failed);
        };
        let ns = Ns::Named(NETNS.into());
        let mut rows = device::rows(ns.clone(), own.address(), MTU);
        rows.push(Row::Netns(ns));
        self.kernel.set(NETNS, rows).await.map_err(Error::system)?;
        let Some(key) = key else {
            return self.process.configure(None).await.map_err(failed);
        };
        let port = directory.switch.port;
        let peers = others(directory, node).map(|member| peer(member, port));
        let config = Config {
            device: device::NAME.into(),
            netns: Some(self.netns()),
            listen: (Ipv6Addr::UNSPECIFIED, port).into(),
            vxlan_port: Some(vxlan_port),
            framing: Framing::Swarm(Swarm {
                address: own.address(),
                key: key.clone(),
                excluded_interfaces: self.excluded_interfaces.clone(),
                counter: self.counter.clone(),
                tcp_port: directory.switch.tcp_port,
                accepts_tcp: accepts_tcp(own),
                relay_rank: relay_rank(own),
                peers: peers.collect(),
                probed,
            }),
        };
        self.process.configure(Some(config)).await.map_err(failed)
    }
}

/// Chooses the nodes that have to answer before the switch goes on: managers and relays first.
pub fn nodes_to_check(directory: &Directory, own: &str) -> BTreeSet<Ipv4Addr> {
    let mut others = Vec::from_iter(others(directory, own));
    others.sort_by_key(|member| (!member.manager, !member.relay));
    others
        .into_iter()
        .take(MAX_PROBED)
        .map(Member::address)
        .collect()
}

fn others<'a>(directory: &'a Directory, own: &str) -> impl Iterator<Item = &'a Member> {
    let others = directory.members.iter().filter(move |(id, _)| *id != own);
    others.map(|(_, member)| member)
}

fn peer(member: &Member, port: u16) -> SwarmPeer {
    let endpoint = |ip: &IpAddr| SocketAddr::new(*ip, port);
    SwarmPeer {
        address: member.address(),
        public_key: member.key,
        endpoints: member.endpoints.iter().map(endpoint).collect(),
        accepts_tcp: accepts_tcp(member),
        relay_rank: relay_rank(member),
    }
}

fn accepts_tcp(member: &Member) -> bool {
    member.manager || member.relay
}

/// Managers come first, because their ports are open.
fn relay_rank(member: &Member) -> Option<u32> {
    member.relay.then_some(u32::from(!member.manager))
}
