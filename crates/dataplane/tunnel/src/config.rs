//! What the daemon tells the process, and what it answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use aws_lc_rs::hmac;
use encodings::fnv;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize as _;

use crate::host_key::{HostKey, PublicKey};

/// The complete configuration of a tunnel.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Config {
    /// Name of the TUN device, which the caller has created (`netstate::LinkKind::Tun`).
    pub device: String,
    /// File of the network namespace that the device is in, if it is not the daemon's. The UDP socket is in the daemon's.
    pub netns: Option<PathBuf>,
    /// Address and port of the UDP socket. ESP without UDP has only an address.
    pub listen: SocketAddr,
    /// The port of VXLAN devices whose packets go through the tunnel. The TCP packets in them can then stay together, which makes
    /// them several times faster.
    pub vxlan_port: Option<u16>,
    pub framing: Framing,
}

impl Config {
    pub(crate) fn swarm(&self) -> Option<&Swarm> {
        match &self.framing {
            Framing::Swarm(swarm) | Framing::Mesh(Mesh { hosts: swarm, .. }) => Some(swarm),
            _ => None,
        }
    }
}

/// How a packet is carried to another host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Framing {
    Plain(Plain),
    Mesh(Mesh),
    Swarm(Swarm),
    Overlay(Overlay),
    DockerEsp(DockerEsp),
}

/// IPv4 packets as they are, one in each UDP datagram: the wire format of flannel's backend `udp`. Nothing is encrypted or
/// authenticated.
///
/// A packet for none of the subnets is dropped. If senders should hear of that, let the kernel decide: give the device a
/// route for each of the subnets, and the rest of the network an `unreachable` route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plain {
    /// Where the host of a subnet receives packets. The longest prefix counts.
    pub routes: BTreeMap<Ipv4Net, SocketAddr>,
}

/// As a [`Swarm`], but the daemon has the TCP port, and passes the tunnel's connections on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mesh {
    pub hosts: Swarm,
    /// A key that follows from the password. Hosts with another one exchange nothing.
    pub password: SwarmKey,
}

/// The kind of a key, which also decides the format of packets. Each packet has its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Derived from a secret that all hosts share. Packets have format 1.
    Shared = 0,
    /// A lasting key of two hosts. It carries only the messages between their tunnels. Packets have format 2.
    Bootstrap = 1,
    /// The result of a handshake. Packets have format 2.
    Session = 2,
}

/// Encrypted packets between the hosts of a swarm: as in a mesh, but the packets have the hosts' own addresses, all hosts reach
/// each other directly, and the keys come from the swarm's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Overlay {
    pub address: Ipv4Addr,
    /// As in [`Swarm`], but nothing is sent without it.
    pub counter: PathBuf,
    /// The first encrypts, all decrypt.
    pub keys: Vec<SwarmKey>,
    pub hosts: BTreeSet<Ipv4Addr>,
    /// UDP port of the tunnels on all hosts.
    pub port: u16,
}

/// ESP in UDP (RFC 4303, 3948) between hosts with virtual addresses, wherever they are. The process
/// agrees on keys and exchanges addresses itself, and only with the peers that it needs.
///
/// With the unspecified IPv6 address in [`Config::listen`], both families are used, or only IPv4
/// on a host without IPv6. A packet that is too long for its path is sent in fragments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Swarm {
    /// This node's virtual address. Those of all nodes are from one /16.
    pub address: Ipv4Addr,
    pub key: HostKey,
    /// A file that says which packet numbers have been used.
    pub counter: PathBuf,
    /// The port at which nodes accept TCP connections from those whose UDP is blocked.
    pub tcp_port: u16,
    /// This node takes packets from anywhere, and connections at that port.
    pub accepts_tcp: bool,
    /// As in [`SwarmPeer`]. With `None`, this node relays nothing.
    pub relay_rank: Option<u32>,
    pub peers: Vec<SwarmPeer>,
    /// Peers to which the best path is found and kept even without traffic.
    pub probed: BTreeSet<Ipv4Addr>,
    /// Interfaces over which no UDP path leads. A name may end in `*`.
    pub excluded_interfaces: Vec<String>,
}

impl Swarm {
    /// A node without peers, which relays nothing.
    pub fn alone(address: Ipv4Addr, key: HostKey, counter: PathBuf, tcp_port: u16) -> Self {
        Self {
            address,
            key,
            counter,
            tcp_port,
            accepts_tcp: false,
            relay_rank: None,
            peers: Vec::new(),
            probed: BTreeSet::new(),
            excluded_interfaces: Vec::new(),
        }
    }
}

/// Another node of a swarm.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SwarmPeer {
    /// Its virtual address.
    pub address: Ipv4Addr,
    pub public_key: PublicKey,
    /// Where it might receive UDP. TCP goes to the same IP addresses.
    pub endpoints: BTreeSet<SocketAddr>,
    pub accepts_tcp: bool,
    /// `None` if it does not relay. Each node keeps in touch with the first relays that accept TCP and answer it,
    /// by rank and then by address. So all nodes must be given the same ranks. The other relays are a last resort.
    pub relay_rank: Option<u32>,
}

/// The path to a node of a [`Swarm`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PathStatus {
    pub kind: PathKind,
    /// The virtual address of the node that relays.
    pub relay: Option<Ipv4Addr>,
    /// The longest IP packet that is known to cross the underlay on this path. `None` until it has
    /// been measured, and over TCP.
    pub mtu: Option<u16>,
    /// The age of the session key.
    pub key_age: Option<Duration>,
    pub why_not_direct: Option<NotDirect>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathKind {
    /// Nothing has been sent lately.
    #[default]
    Idle,
    /// Packets wait for the peer, which has not answered so far.
    Unreachable,
    /// UDP to a private address in one of this host's subnets.
    Lan,
    Direct,
    /// UDP to a relay.
    Relayed,
    /// TCP to the peer, or to a relay.
    Tcp,
}

/// Why packets go through a relay or over TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotDirect {
    LittleTraffic,
    Searching,
    UdpBlocked,
    PeerUdpBlocked,
    NoCommonFamily,
    SymmetricNat,
    PeerSymmetricNat,
    NoHairpin,
    NoAnswer,
    PoorPath,
}

impl fmt::Display for NotDirect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LittleTraffic => "too little traffic to look for a direct path",
            Self::Searching => "still looking for a direct path",
            Self::UdpBlocked => "UDP is blocked at this node",
            Self::PeerUdpBlocked => "UDP is blocked at the other node",
            Self::NoCommonFamily => "one node has only IPv4 and the other only IPv6",
            Self::SymmetricNat => "this node is behind a NAT that changes ports",
            Self::PeerSymmetricNat => "the other node is behind a NAT that changes ports",
            Self::NoHairpin => "both nodes are behind one NAT without hairpinning",
            Self::PoorPath => "the direct path is slow or loses packets",
            Self::NoAnswer => "no address of the other node answers over UDP",
        })
    }
}

/// Encrypted packets to and from the hosts of a swarm that run Docker's daemon: plain ESP, as their kernel sends and expects it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DockerEsp {
    pub address: Ipv4Addr,
    /// As in [`Swarm`], but nothing is sent without it.
    pub counter: PathBuf,
    /// The first encrypts, all decrypt.
    pub keys: Vec<SwarmKey>,
    pub hosts: BTreeMap<Ipv4Addr, SpiHash>,
}

/// How a version of Docker writes the hosts' addresses when it hashes them into an SPI.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpiHash {
    #[default]
    SixteenBytes,
    /// Docker 25.0.13, 25.0.14, 28.2.2 and 29.0 to 29.2.0.
    FourBytes,
}

/// A key that all hosts have.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwarmKey {
    /// Identifies it among the swarm's keys.
    pub tag: u32,
    pub secret: Vec<u8>,
}

impl SwarmKey {
    /// The key for packets from one host to another. It is different for each pair, as all hosts number their packets alike.
    pub(crate) fn association(&self, from: Ipv4Addr, to: Ipv4Addr) -> Association {
        let parts = [from.octets(), self.tag.to_be_bytes(), to.octets()].concat();
        let derive = |purpose: &[u8]| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &self.secret);
            hmac::sign(&key, &[b"pontoon overlay ", purpose, &parts].concat())
        };
        let (key, other) = (derive(b"key "), derive(b"spi and salt "));
        let number = |at: usize| {
            let bytes = other.as_ref().iter().skip(at).take(4);
            bytes.fold(0, |number: u32, byte| number << 8 | u32::from(*byte))
        };
        Association {
            // Numbers up to 255 are reserved.
            spi: number(0) | 1 << 31,
            // The swarm's keys have 128 bits, too. A longer one would only be slower.
            key: key.as_ref().iter().take(16).copied().collect(),
            salt: number(4).to_be_bytes(),
        }
    }

    /// Changes the numbers of packets to one of Docker's hosts, so that they differ from those between other hosts: all have the same
    /// key, and two SPIs can be the same by chance.
    pub(crate) fn docker_mask(&self, from: Ipv4Addr, to: Ipv4Addr) -> u64 {
        u64::from(u32::from_be_bytes(self.association(from, to).salt)) << 32
    }

    /// Docker's key for packets from one host to another.
    pub fn docker_association(&self, from: Ipv4Addr, to: Ipv4Addr, hash: SpiHash) -> Association {
        let [from, to] = [from, to].map(|address| match hash {
            SpiHash::SixteenBytes => address.to_ipv6_mapped().octets().to_vec(),
            SpiHash::FourBytes => address.octets().to_vec(),
        });
        let bytes = from.into_iter().chain(self.tag.to_be_bytes()).chain(to);
        let spi = fnv::hash32(bytes);
        Association {
            spi,
            key: self.secret.clone(),
            salt: spi.to_be_bytes(),
        }
    }
}

impl Drop for SwarmKey {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

impl fmt::Debug for SwarmKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SwarmKey({})", self.tag)
    }
}

/// A key for packets in one direction between two hosts.
#[derive(Clone, PartialEq, Eq)]
pub struct Association {
    /// Identifies the key in each packet.
    pub spi: u32,
    /// 16 or 32 bytes.
    pub key: Vec<u8>,
    pub salt: [u8; 4],
}

impl Association {
    /// For a packet from one host of a swarm or mesh to another. `secret` is for this direction only.
    pub(crate) fn in_swarm(from: Ipv4Addr, to: Ipv4Addr, secret: [u8; 32]) -> Self {
        let [.., a, b, c, d] = secret;
        Self {
            spi: to.to_bits() << 16 | from.to_bits() & 0xffff,
            key: secret[..16].to_vec(),
            salt: [a, b, c, d],
        }
    }
}

impl Drop for Association {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl fmt::Debug for Association {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Association({:#010x})", self.spi)
    }
}

/// The state of a tunnel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The key that encrypts, in an [`Overlay`].
    pub key: Option<KeyStatus>,
    pub peers: Vec<PeerStatus>,
    /// Why the TCP port is not open. The rest of the tunnel works without it.
    pub tcp_error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyStatus {
    /// As in [`SwarmKey`].
    pub tag: u32,
    /// How long the process has used it.
    pub age: Duration,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// Its virtual address.
    pub address: Ipv4Addr,
    /// Where packets for it are sent. `None` while it does not answer.
    pub endpoint: Option<SocketAddr>,
    /// The endpoint is another host's, which passes the packets on.
    pub relayed: bool,
    /// Where it sees packets of this host come from: the outer address, if there is a NAT between them.
    pub seen_at: Option<SocketAddr>,
    /// Since the last authentic packet from it.
    pub last_heard: Option<Duration>,
    pub round_trip: Option<Duration>,
    pub sent_packets: u64,
    pub sent_bytes: u64,
    pub received_packets: u64,
    pub received_bytes: u64,
    /// Packets to or from it that were dropped: `unreachable`, `unknown key`, `forged` or `repeated`.
    pub dropped: BTreeMap<String, u64>,
    /// Only in a [`Swarm`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<PathStatus>,
}

impl PeerStatus {
    /// A peer with which nothing has been exchanged.
    pub fn new(address: Ipv4Addr) -> Self {
        Self {
            address,
            endpoint: None,
            relayed: false,
            seen_at: None,
            last_heard: None,
            round_trip: None,
            sent_packets: 0,
            sent_bytes: 0,
            received_packets: 0,
            received_bytes: 0,
            dropped: BTreeMap::new(),
            path: None,
        }
    }
}
