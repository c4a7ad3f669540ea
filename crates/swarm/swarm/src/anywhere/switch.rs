//! The swarm-wide switch, in a label of the cluster.

use std::fmt;

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::port_config::Protocol;

use crate::labels::{LAST_OFF, Phase, SWITCH, Switch};

pub const DEFAULT_PORT: u16 = 6783;

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Off => "off",
            Self::Standby => "standby",
            Self::On => "on",
        })
    }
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
        let Some(cluster) = state
            .clusters
            .values()
            .find(|cluster| SWITCH.is_set(&cluster.spec))
        else {
            return Self::default();
        };
        // A label that cannot be read must not end the encryption.
        SWITCH
            .get(&cluster.spec)
            .unwrap_or(Self::default().in_phase(Phase::On))
    }

    pub fn write(self, spec: &mut pb::ClusterSpec) {
        SWITCH.set(spec, &self);
    }

    /// Lists the protocols and ports that services cannot publish.
    pub fn reserved_ports(self) -> Vec<(i32, u32)> {
        if self.is_off() {
            return Vec::new();
        }
        vec![
            (Protocol::Udp.into(), self.port.into()),
            (Protocol::Tcp.into(), self.tcp_port.into()),
        ]
    }

    pub fn in_phase(self, phase: Phase) -> Self {
        Self { phase, ..self }
    }

    pub fn is_off(self) -> bool {
        self.phase == Phase::Off
    }
}

pub(super) fn last_off(state: &State) -> u64 {
    state
        .clusters
        .values()
        .find_map(|cluster| LAST_OFF.get(&cluster.spec))
        .unwrap_or(0)
}
