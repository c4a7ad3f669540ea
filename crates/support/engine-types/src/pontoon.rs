//! Pontoon's additions to the API, below `/pontoon/`: differences between desired and actual kernel state, the diagnosis of
//! connectivity, interfaces beside those of networks, join tokens that expire, and the hosts of a mesh.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `GET /pontoon/drift`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Drift {
    /// Kernel objects that the daemon wants now.
    pub wanted: u64,
    /// Changes made on request since the daemon started.
    pub applied: u64,
    /// Repairs since the daemon started, of objects that others had changed or removed.
    pub healed: u64,
    /// Changes and repairs that failed since the daemon started.
    pub failed: u64,
    /// Seconds until repairs resume, if a user has stopped them.
    pub held_seconds: u64,
    /// What differs now.
    pub differences: Vec<Difference>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Difference {
    /// The network namespace: `host`, or the name of one that the daemon created.
    pub netns: String,
    pub text: String,
}

/// An interface that a user has put into a container beside those of its networks: `/pontoon/attach`, and `docker inspect`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AttachedInterface {
    /// Name in the container
    pub name: String,
    /// The host's bridge or interface that it leads to.
    pub host_interface: String,
    /// With the prefix length
    pub address: String,
    pub gateway: String,
    pub mac_address: String,
}

/// A join token that ends: `/pontoon/join-tokens`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct JoinToken {
    #[serde(rename = "ID")]
    pub id: String,
    /// `worker` or `manager`
    pub role: String,
    /// In seconds since 1970
    pub expires: u64,
    pub uses_left: u32,
    /// The text with which nodes join. Only the answer to the token's creation has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// `GET /pontoon/tunnels`: another node of the swarm, and whether a packet to it through the ingress network is answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Tunnel {
    pub address: String,
    pub answers: bool,
}

/// `GET /pontoon/admission`, beside Docker: a host that stays out of its mesh until somebody adds it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MeshAbsence {
    pub reason: String,
    /// Its former id, if the mesh still lists a host with that id.
    pub listed_id: Option<String>,
}

/// `GET /pontoon/mesh`: a host of the mesh that this daemon is in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MeshHost {
    pub id: String,
    pub name: String,
    /// Its address inside the mesh.
    pub address: String,
    pub state: MeshHostState,
    /// Where packets for it are sent to: its own address, or that of the host that passes them on.
    pub endpoint: String,
    /// Microseconds until it answers; 0 if that is unknown.
    #[serde(rename = "RoundTripMicroseconds")]
    pub round_trip_us: u64,
    /// The kind of key that encrypts packets to it: `session`, `password`, or none yet.
    pub keys: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MeshHostState {
    /// The host that answers.
    Own,
    Direct,
    /// Another host passes packets on.
    Relayed,
    #[default]
    Unreachable,
}

/// `GET /pontoon/explain`: the diagnosis of the path from one container to another, step by step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Explanation {
    pub from: String,
    pub to: String,
    /// A ping was answered.
    pub reached: bool,
    pub steps: Vec<Step>,
    /// The name of the first step with a problem.
    pub wrong: Option<String>,
    /// How packets get to the other host, if the network is encrypted.
    pub encryption: Option<Encryption>,
}

/// How a host exchanges encrypted packets with another one: the path, the key and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Encryption {
    /// Address of the other host.
    pub host: String,
    pub path: EncryptedPath,
    /// Where packets are sent to; empty while the host does not answer.
    pub endpoint: String,
    /// Number of the swarm's key that encrypts packets to the host.
    pub key: u32,
    /// How long this host has used the key.
    pub key_seconds: u64,
    pub sent_packets: u64,
    pub sent_bytes: u64,
    pub received_packets: u64,
    pub received_bytes: u64,
    /// Numbers of dropped packets: `unreachable`, `unknown key`, `forged` or `repeated`.
    pub dropped: BTreeMap<String, u64>,
}

/// How encrypted packets travel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EncryptedPath {
    /// A process of Pontoon encrypts them, and sends them as ESP in UDP.
    #[default]
    Udp,
    /// The same process sends them as ESP without UDP, to a node with Docker's daemon.
    Esp,
    /// The kernel encrypts them for a node with Docker's daemon. Its counters cover the last three keys.
    Kernel,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Step {
    pub name: String,
    pub state: StepState,
    pub text: String,
    /// What to do about it.
    pub advice: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StepState {
    #[default]
    Ok,
    Wrong,
    /// Does not apply, or could not be checked.
    Skipped,
}

/// An element of `GET /pontoon/volumes`: a volume or a folder on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VolumeCopy {
    /// A folder's begins with a slash.
    pub name: String,
    pub node: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// The node is no longer in the swarm.
    pub is_removed: bool,
    /// `None` if the node does not say.
    pub has_data: Option<bool>,
    /// `SERVICE.SLOT`, or the name of a job or of a global service.
    pub users: Vec<String>,
    /// The services among them that expect the data to be on one node.
    pub expect_one_copy: Vec<String>,
    /// The services that write to a volume or folder of this name, on whichever node.
    pub mounted_by: Vec<String>,
    /// `pontoon swarm move` has left this copy behind.
    pub is_moved: bool,
}

/// An element of `GET /pontoon/changes`: one update of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceChange {
    pub time: crate::Time,
    /// `cn=NAME`, `uid=NUMBER` or `address=ADDRESS`.
    pub client: String,
    /// The manager that got the request.
    pub node: String,
    pub is_rollback: bool,
    /// Their paths in the spec, without their values.
    pub fields: Vec<String>,
}

/// An element of `GET /pontoon/schedules`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ScheduledJob {
    pub name: String,
    pub schedule: String,
    pub last_run: Option<crate::Time>,
    pub next_run: Option<crate::Time>,
    /// Why the last run has failed, if it has.
    pub error: String,
    /// The next run is overdue.
    pub is_missed: bool,
}

/// A line of `POST /pontoon/move`. The last one has an error, or is done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MoveProgress {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub status: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_done: bool,
}

/// An element of `GET /pontoon/closed-ports`: published ports that the host's firewall does not open to everybody.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClosedPort {
    /// Such as `80/tcp` or `8000-8009/udp`.
    pub port: String,
    pub opening_command: String,
}
