//! This node's paths to the others, as the API and the commands show them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};
use swarm::anywhere::Switch;
use tokio::time::{Instant, sleep};
use tunnel::{NotDirect, PathKind};

use crate::anywhere::{NodePath, Paths};
use crate::node::Cluster;

const MAX_PROBED: usize = 64;
const PROBE_TIME: Duration = Duration::from_secs(6);

/// An element of `GET /pontoon/paths`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PathListing {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    #[serde(flatten)]
    pub switch: Switch,
    /// The node's address in the tunnel.
    pub address: String,
    /// Why its tunnel does not work, or why it could not be asked.
    pub error: String,
    /// While the tunnel is off: the nodes that VXLAN does not reach.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    pub paths: Vec<ListedPath>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ListedPath {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    /// The other node's address in the tunnel.
    pub address: String,
    /// `idle`, `unreachable`, `lan`, `direct`, `relayed` or `tcp`.
    pub kind: String,
    /// The name of the node that relays.
    pub relay: String,
    /// Where packets are sent: to the other node, or to the relay.
    pub endpoint: Option<SocketAddr>,
    pub round_trip_microseconds: Option<u64>,
    /// The MTU of the underlay.
    #[serde(rename = "MTU")]
    pub mtu: Option<u16>,
    /// Why the path is not direct.
    pub reason: String,
}

impl ListedPath {
    fn new(peer: NodePath) -> Self {
        let path = peer.status.path.unwrap_or_default();
        let kind = match path.kind {
            PathKind::Idle => "idle",
            PathKind::Unreachable => "unreachable",
            PathKind::Lan => "lan",
            PathKind::Direct => "direct",
            PathKind::Relayed => "relayed",
            PathKind::Tcp => "tcp",
        };
        let mut reason = path.why_not_direct.map(|reason| reason.to_string());
        if path.kind == PathKind::Unreachable && !peer.can_be_relayed {
            reason = Some("no third node relays (see the label pontoon.relay)".into());
        }
        Self {
            id: peer.id,
            name: peer.name,
            address: peer.status.address.to_string(),
            kind: kind.into(),
            relay: peer.relay.unwrap_or_default(),
            endpoint: peer.status.endpoint,
            round_trip_microseconds: peer.status.round_trip.map(|time| time.as_micros() as u64),
            mtu: path.mtu,
            reason: reason.unwrap_or_default(),
        }
    }

    pub fn is_idle(&self) -> bool {
        self.kind == "idle"
    }

    pub fn is_direct(&self) -> bool {
        self.kind == "lan" || self.kind == "direct"
    }

    pub fn answers(&self) -> bool {
        !self.is_idle() && self.kind != "unreachable"
    }

    /// Returns the kind with the relay, such as `TCP, relayed by h1`.
    pub fn label(&self) -> String {
        match (self.kind.as_str(), self.relay.as_str()) {
            ("lan", _) => "LAN".into(),
            ("tcp", "") => "TCP".into(),
            ("tcp", relay) => format!("TCP, relayed by {relay}"),
            ("relayed", relay) if !relay.is_empty() => format!("relayed by {relay}"),
            (kind, _) => kind.into(),
        }
    }

    pub fn round_trip(&self) -> Option<String> {
        let microseconds = self.round_trip_microseconds?;
        Some(format!("{:.1} ms", microseconds as f64 / 1000.0))
    }

    /// Returns all that is known about the path, in one line.
    pub fn describe(&self) -> String {
        let mut parts = vec![format!("path to {}: {}", self.name, self.label())];
        parts.extend(self.round_trip().map(|time| format!("round trip {time}")));
        parts.extend(self.mtu.map(|mtu| format!("MTU {mtu}")));
        if !self.reason.is_empty() {
            parts.push(self.reason.clone());
        }
        parts.join("; ").replace(char::is_control, " ")
    }
}

impl Cluster {
    /// Lists this node's paths by name. `probes` first wakes some, beginning with the managers'.
    pub async fn list_paths(&self, probes: bool) -> Result<PathListing> {
        let member = self.node.member();
        let mut id = String::new();
        let mut probed = Vec::new();
        if let Some(member) = &member {
            id.clone_from(&member.identity.node_id);
            if probes {
                let directory = member.agent.directory().borrow().clone();
                let mut nodes = Vec::from_iter(directory.members.iter());
                nodes.retain(|(other, _)| **other != id);
                nodes.sort_by_key(|(_, node)| !node.manager);
                probed.extend(
                    nodes
                        .iter()
                        .take(MAX_PROBED)
                        .map(|(_, node)| node.address()),
                );
            }
        }
        let found = self.settled_paths(&probed).await?;
        let mut paths = Vec::from_iter(found.peers.into_iter().map(ListedPath::new));
        paths.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(PathListing {
            id,
            name: rustix::system::uname().nodename().to_string_lossy().into(),
            switch: found.switch,
            warning: member
                .as_ref()
                .and_then(|member| member.closed_port_warning()),
            address: found.address.map_or_default(|own| own.to_string()),
            error: found
                .error
                .or_else(|| member.as_ref()?.tunnel_problem())
                .unwrap_or_default(),
            paths,
        })
    }

    /// Probes and describes the path to an address in the tunnel, for `pontoon network explain`.
    pub(crate) async fn explain_path(&self, host: IpAddr) -> Result<String> {
        let unknown = || Error::unavailable(format!("no node has the tunnel address {host}"));
        let IpAddr::V4(host) = host else {
            return Err(unknown());
        };
        let found = self.settled_paths(&[host]).await?;
        if let Some(error) = found.error {
            return Err(Error::unavailable(error));
        }
        let peer = found
            .peers
            .into_iter()
            .find(|peer| peer.status.address == host);
        let path = ListedPath::new(peer.ok_or_else(unknown)?);
        if !path.answers() {
            return Err(Error::unavailable(path.describe()));
        }
        Ok(format!("encrypted {}", path.describe()))
    }

    /// Waits a while for the tunnel to find and measure the best paths to these nodes.
    async fn settled_paths(&self, to: &[Ipv4Addr]) -> Result<Paths> {
        if !to.is_empty() {
            self.node.anywhere.probe(to).await;
        }
        let deadline = Instant::now() + PROBE_TIME;
        loop {
            let paths = self.paths().await?;
            let is_open = |peer: &NodePath| to.contains(&peer.status.address) && !is_settled(peer);
            if !paths.peers.iter().any(is_open) || Instant::now() > deadline {
                return Ok(paths);
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}

fn is_settled(peer: &NodePath) -> bool {
    let Some(path) = &peer.status.path else {
        return false;
    };
    let is_searching = matches!(
        path.why_not_direct,
        Some(NotDirect::LittleTraffic | NotDirect::Searching)
    );
    let is_measured = match path.kind {
        PathKind::Idle | PathKind::Unreachable => false,
        PathKind::Tcp => true,
        PathKind::Lan | PathKind::Direct | PathKind::Relayed => path.mtu.is_some(),
    };
    is_measured && !is_searching && peer.status.round_trip.is_some()
}
