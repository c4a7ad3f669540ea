//! What this crate reports about its work and about the kernel.

use std::net::IpAddr;
use std::time::Duration;

use crate::row::{Mac, Row};

/// A link that exists in the kernel.
#[derive(Clone, Debug)]
pub struct FoundLink {
    /// The mark of the program that manages it, if that is one of ours.
    pub alias: String,
    pub index: u32,
    pub has_carrier: bool,
    pub mtu: u32,
    pub mac: Option<Mac>,
    /// The source address of a VXLAN device's packets.
    pub local: Option<IpAddr>,
    /// The index of the link that a VXLAN device is bound to.
    pub lower: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Objects that are declared now.
    pub rows: u64,
    /// Changes that were applied because an owner asked for them.
    pub applied: u64,
    /// Differences that others had caused and that were repaired.
    pub healed: u64,
    /// Changes and repairs that failed.
    pub failed: u64,
    /// Times that a table of load balancing had no room for a flow.
    pub overflows: u64,
}

/// A difference between the kernel and the desired rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The desired row. If nobody declared the object, the existing one; if rules of a chain are missing or in the wrong
    /// sequence, their table.
    pub row: Row,
    pub text: String,
}

/// The result of comparing the kernel with all desired rows.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    pub stats: Stats,
    /// For how much longer repairs are paused.
    pub paused_for: Duration,
    pub differences: Vec<Difference>,
}

/// Counters of Ethernet frames. One that the kernel or the network card splits later counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    pub received_bytes: u64,
    pub received_packets: u64,
    pub sent_bytes: u64,
    pub sent_packets: u64,
}

/// Whether packets between this host and another one take the fast path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FastPathUse {
    BothWays,
    /// The kernel has sent no plain VXLAN packet to that host in the last second.
    NotSending,
    /// The kernel has accepted none from that host in the last second.
    NotReceiving,
    /// All packets between hosts go through the kernel, for this reason.
    Suspended(String),
}

/// See [`NetState::recent_traffic`](crate::NetState::recent_traffic).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentTraffic {
    /// The hosts to which networks with a fast path have sent packets since the last call.
    pub hosts: Vec<std::net::IpAddr>,
    /// How many packets each of the devices has sent in all; 0 if it is missing.
    pub sent_packets: Vec<u64>,
}

/// The flows that the policy filters have counted since they were last read.
#[derive(Clone, Debug, Default)]
pub struct SeenFlows {
    pub flows: Vec<SeenFlow>,
    /// Packets that were not counted, because there were too many flows.
    pub lost: u64,
}

/// The TOS or traffic class that marks a probe in flows: DSCP 7, from the pool for local use.
pub const PROBE_TOS: u8 = 0x1c;

/// The connections between a filtered endpoint and a peer to one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenFlow {
    pub endpoint: u64,
    /// The peer's id, if it is a member of the network.
    pub member: Option<u64>,
    /// For [`Fault::Spoofed`], the address that the endpoint has claimed.
    pub peer: IpAddr,
    pub protocol: u8,
    pub port: u16,
    /// The peer has opened them.
    pub is_incoming: bool,
    pub fault: Option<Fault>,
    pub is_dropped: bool,
    /// Each packet that is dropped without a connection counts as one.
    pub connections: u64,
    /// Connections whose server has replied.
    pub answered: u64,
    /// Connections whose first reply was an RST or ICMP's "unreachable".
    pub refused: u64,
    /// The first packet had [`PROBE_TOS`].
    pub is_probe: bool,
    /// Of IP packets.
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// The check that a packet has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    NoRule,
    Spoofed,
    /// Or neither IP nor ARP.
    Malformed,
    /// A TCP segment without SYN, or a later fragment, that belongs to no known connection.
    NoConnection,
    /// The endpoint or the host has too many open connections.
    TableFull,
}
