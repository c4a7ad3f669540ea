//! The swarm-wide switch, in a label of the cluster.

use std::fmt;

use raft_store::State;
use serde::{Deserialize, Serialize};
use swarm_wire::pb;

pub const DEFAULT_PORT: u16 = 6783;
pub(super) const LABEL: &str = "pontoon.anywhere.switch";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    #[default]
    Off,
    /// Nodes run the tunnel and accept packets from it, but send outside of it.
    Standby,
    /// Overlay networks and gossip use only the tunnel.
    On,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Off => "off",
            Self::Standby => "standby",
            Self::On => "on",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Switch {
    pub phase: Phase,
    /// The tunnel's UDP port on every node.
    pub port: u16,
    /// The relays' port for nodes whose UDP is blocked.
    pub tcp_port: u16,
}

impl Default for Switch {
    fn default() -> Self {
        Self {
            phase: Phase::Off,
            port: DEFAULT_PORT,
            tcp_port: DEFAULT_PORT,
        }
    }
}

impl Switch {
    pub fn of(state: &State) -> Self {
        let cluster = state.clusters.values().next();
        let stored = cluster.and_then(|cluster| Self::read(cluster.spec.as_ref()?));
        // A label that cannot be read must not end the encryption.
        let unreadable = Self::default().in_phase(Phase::On);
        stored.map_or_else(Self::default, |stored| stored.unwrap_or(unreadable))
    }

    pub(super) fn read(spec: &pb::ClusterSpec) -> Option<serde_json::Result<Self>> {
        let text = spec.annotations.as_ref()?.labels.get(LABEL)?;
        Some(serde_json::from_str(text))
    }

    pub fn write(self, spec: &mut pb::ClusterSpec) {
        let text = serde_json::to_string(&self).unwrap_or_default();
        let labels = &mut spec.annotations.get_or_insert_default().labels;
        labels.insert(LABEL.to_owned(), text);
    }

    pub fn in_phase(self, phase: Phase) -> Self {
        Self { phase, ..self }
    }

    pub fn is_off(self) -> bool {
        self.phase == Phase::Off
    }
}
