//! This host's records of policy filters and flows.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use engine_types::traffic::{Flow, FlowKey, Party, Side, Totals, Verdict};
use flows::Recorder;
use netstate::{Fault, SeenFlow};
use tokio::time::Instant;

use crate::desired::{Known, NetworkFilters};
use crate::state::party;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The policy filters that the kernel has.
#[derive(Default)]
pub(crate) struct AppliedFilters {
    pub networks: BTreeMap<String, Applied>,
    /// Endpoints that have left since the flows were last read, and in the period before. The kernel may still report them.
    pub departed: [BTreeMap<u64, Known>; 2],
}

#[derive(Default)]
pub(crate) struct Applied {
    pub filters: NetworkFilters,
    /// When a policy was last seen on the network.
    pub needed: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Watching {
    pub recorder: Recorder,
    /// Since when all flows are recorded, and when somebody last asked for them.
    pub period: Option<(Instant, Instant)>,
    /// Round trips to other hosts, and when they were measured.
    pub round_trips: (BTreeMap<IpAddr, Duration>, Option<Instant>),
    /// Flows that wait for their servers' DNS names, by serial number.
    pub unnamed: BTreeMap<u64, UnnamedFlow>,
    pub last_serial: u64,
    /// When the log last said that a container's connection table is full.
    warned: BTreeMap<String, Instant>,
}

/// A flow from a container with a resolver to an outside server.
pub(crate) struct UnnamedFlow {
    pub container: String,
    pub server: IpAddr,
    pub flow: Flow,
}

impl Watching {
    /// Records a flow that a policy filter has counted.
    pub fn record(&mut self, flow: Flow) {
        let container = &flows::observer(&flow.key).container;
        if flow.key.reason == flows::TABLE_FULL && self.is_warning_due(container, Instant::now()) {
            tracing::warn!(
                %container,
                network = %flow.key.network,
                "the connection table is full, so the policy filter drops new connections: close idle ones, or spread them over more hosts"
            );
        }
        self.recorder.add(flow);
    }

    fn is_warning_due(&mut self, container: &str, now: Instant) -> bool {
        self.warned.retain(|_, last| now < *last + WARNING_INTERVAL);
        if self.warned.contains_key(container) {
            return false;
        }
        self.warned.insert(container.into(), now);
        true
    }
}

/// Seconds since 1970.
pub(crate) fn now() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs()
}

/// Totals of this moment.
pub(crate) fn totals(connections: u64, sent_bytes: u64, received_bytes: u64) -> Totals {
    let now = now();
    Totals {
        connections,
        sent_bytes,
        received_bytes,
        first_seen: now,
        last_seen: now,
        ..Totals::default()
    }
}

impl AppliedFilters {
    fn known(&self, id: u64) -> Option<&Known> {
        let present = self
            .networks
            .values()
            .map(|applied| applied.filters.known());
        present
            .chain(&self.departed)
            .find_map(|known| known.get(&id))
    }

    /// Names the sides of a flow. `None` if its endpoint has ended while the daemon was stopped.
    pub fn name(&self, seen: &SeenFlow) -> Option<Flow> {
        let known = self.known(seen.endpoint)?;
        let like_peer = known
            .addresses
            .iter()
            .find(|own| own.is_ipv6() == seen.peer.is_ipv6());
        let address = like_peer.or(known.addresses.first()).map(IpAddr::to_string);
        let own = Party {
            address: address.unwrap_or_default(),
            ..party(&known.identity())
        };
        let member = seen.member.and_then(|id| self.known(id));
        let peer = Party {
            address: if seen.fault == Some(Fault::Malformed) {
                String::new()
            } else {
                seen.peer.to_string()
            },
            is_outside: known.network.border().is_outside(seen.peer.into()),
            ..member.map_or_default(|member| party(&member.identity()))
        };
        let reason = match seen.fault {
            None => String::new(),
            // A node forgets the containers of one that is cut off, and a service without tasks. No rule about them can match then.
            Some(Fault::NoRule) if !peer.is_outside && !peer.is_workload() => {
                flows::UNKNOWN_PEER.into()
            }
            Some(Fault::NoRule) if seen.is_incoming => {
                format!("no rule in {} of {}", policy::FROM, own.name())
            }
            Some(Fault::NoRule) => format!("no rule in {} of {}", policy::TO, own.name()),
            Some(Fault::Spoofed) => format!(
                "it sent as {}, with a foreign MAC, or as a router",
                seen.peer
            ),
            Some(Fault::Malformed) => "malformed, or neither IP nor ARP".into(),
            Some(Fault::NoConnection) => flows::NO_CONNECTION.into(),
            Some(Fault::TableFull) => flows::TABLE_FULL.into(),
        };
        // A stray packet's port may be a client's. Without a protocol and a port, such packets
        // share one record, and no release's `policy suggest` makes a rule of them.
        let (number, port) = match seen.fault {
            Some(Fault::NoConnection) => (0, 0),
            _ => (seen.protocol, seen.port),
        };
        let protocol = match number {
            0 => String::new(),
            1 => "icmp".into(),
            6 => "tcp".into(),
            17 => "udp".into(),
            132 => "sctp".into(),
            other => other.to_string(),
        };
        let verdict = match seen.fault {
            None => Verdict::Allowed,
            Some(_) if seen.is_dropped => Verdict::Dropped,
            Some(_) => Verdict::Audited,
        };
        let key = FlowKey {
            network: known.network.name.clone(),
            protocol,
            port,
            verdict,
            reason,
            is_probe: seen.is_probe,
            ..FlowKey::default()
        };
        let counted = |sent_bytes, received_bytes| Totals {
            answered: seen.answered,
            refused: seen.refused,
            ..totals(seen.connections, sent_bytes, received_bytes)
        };
        Some(if seen.is_incoming {
            Flow {
                key: FlowKey {
                    from: peer,
                    to: own,
                    port: known.target(number, port),
                    seen_by: Side::Server,
                    ..key
                },
                totals: counted(seen.received_bytes, seen.sent_bytes),
            }
        } else {
            Flow {
                key: FlowKey {
                    from: own,
                    to: peer,
                    ..key
                },
                totals: counted(seen.sent_bytes, seen.received_bytes),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_is_logged_once_a_minute_for_each_container() {
        let mut watching = Watching::default();
        let start = Instant::now();
        let due =
            [("a", 0), ("b", 1), ("a", 59), ("a", 60), ("b", 60)].map(|(container, seconds)| {
                watching.is_warning_due(container, start + Duration::from_secs(seconds))
            });
        assert_eq!(due, [true, true, false, true, false]);
    }
}
