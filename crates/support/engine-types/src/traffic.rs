//! `GET /pontoon/traffic`: who talks to whom, on this host or in its whole swarm.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The flows that a report is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Period {
    /// Selects the flows with packets in this many past seconds. `None` selects all.
    pub seconds: Option<u64>,
    /// They count only that time, instead of the whole recording.
    pub limits_counts: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Traffic {
    /// The time of the report, in seconds since 1970.
    pub time: u64,
    pub nodes: Vec<Node>,
    pub endpoints: Vec<Endpoint>,
    /// The oldest first.
    pub flows: Vec<Flow>,
    /// Nodes that gave no answer: they are down, or run Docker.
    pub silent: Vec<String>,
    /// The report comes from a swarm's worker, which cannot ask the other nodes.
    pub is_from_worker: bool,
    /// Records that were given up to make room, and packets that were not counted for lack of room.
    pub lost_records: u64,
    pub lost_packets: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Node {
    pub name: String,
    /// Of its tunnels; empty without any.
    pub address: String,
    /// How long it has recorded all flows.
    pub recording_seconds: u64,
    /// Always true. Without it, 0.6.0 takes the node for one that counts no answered connections.
    pub counts_answers: bool,
    pub paths: Vec<Path>,
}

/// The way from a node to another one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Path {
    pub address: String,
    /// `None` if it does not answer a ping, or was not asked yet.
    pub round_trip_microseconds: Option<u64>,
    #[serde(rename = "MTU")]
    pub mtu: u32,
    /// Longer packets would be sent if the path carried them.
    pub is_narrow: bool,
    /// Whether all networks between the two are encrypted.
    pub is_encrypted: bool,
    /// Otherwise, the names of those that are not.
    pub plain_networks: BTreeSet<String>,
}

/// A running container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Endpoint {
    #[serde(flatten)]
    pub party: Party,
    pub is_task: bool,
    pub networks: Vec<String>,
    /// `enforce`, `audit`, or empty without a policy.
    pub policy: String,
    /// Set for a container of Docker's daemon.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrecorded: Option<Unrecorded>,
}

/// The ways into a container that use Docker's own links, where no flows are recorded.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Unrecorded {
    /// The container's side of its published ports, such as `80/tcp`.
    pub ports: Vec<String>,
    pub subnets: Vec<String>,
}

/// One side of a flow.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Party {
    /// With the name of its stack or Compose project before it.
    pub service: String,
    pub stack: String,
    /// The name of the container or task.
    pub container: String,
    pub node: String,
    /// For a failed lookup, the name that was asked for.
    pub address: String,
    /// The DNS name that the client has resolved to this outside address; empty if none is known.
    pub domain: String,
    /// It is no container of the flow's network.
    pub is_outside: bool,
}

impl Party {
    /// Whether this is a known container or service, and not just an address or a DNS name.
    pub fn is_workload(&self) -> bool {
        !self.service.is_empty() || !self.container.is_empty()
    }

    /// The service, or else the container, or else the DNS name, or else the address.
    pub fn name(&self) -> &str {
        let names = [&self.service, &self.container, &self.domain];
        names
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or(&self.address)
    }
}

/// All connections from one container or address to one port of another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Flow {
    #[serde(flatten)]
    pub key: FlowKey,
    #[serde(flatten)]
    pub totals: Totals,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FlowKey {
    pub network: String,
    /// Who opened the connections.
    pub from: Party,
    pub to: Party,
    /// `tcp`, `udp`, `sctp`, `icmp`, another IP protocol's number, or `lookup`. Empty for packets that belong to no connection.
    pub protocol: String,
    pub port: u16,
    pub verdict: Verdict,
    /// Why they were not allowed.
    pub reason: String,
    pub seen_by: Side,
    /// The packets were marked like the probes of `pontoon network explain`.
    pub is_probe: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    #[default]
    Allowed,
    /// A policy in audit mode would have dropped them.
    Audited,
    Dropped,
    /// A name was not found.
    Failed,
    /// They belong to no known connection or peer, so no rule has decided about them.
    Stray,
}

impl Verdict {
    pub fn as_str(self) -> &'static str {
        ["allowed", "audited", "dropped", "failed", "stray"][self as usize]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    #[default]
    Client,
    Server,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Totals {
    /// Each attempt counts.
    pub connections: u64,
    /// Connections whose server has replied, or that were open before the recording began.
    pub answered: u64,
    /// Connections that got a TCP reset or an ICMP "unreachable" instead of a reply.
    pub refused: u64,
    /// Bytes of IP packets, from the client and to it.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Seconds since 1970.
    pub first_seen: u64,
    pub last_seen: u64,
    /// Since the last packet, by the clock of the node that has seen it.
    pub idle_seconds: u64,
    pub reply: Reply,
}

/// How the server has reacted to the latest attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reply {
    /// None is due, or it is too early to say.
    #[default]
    Unknown,
    Answered,
    Refused,
    #[serde(rename = "no answer")]
    NoAnswer,
}
