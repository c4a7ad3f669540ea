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
    /// The kernel has refused the last change.
    pub is_stale: bool,
}

#[derive(Default)]
pub(crate) struct Watching {
    pub recorder: Recorder,
    /// Since when all flows are recorded, and when somebody last asked for them.
    pub period: Option<(Instant, Instant)>,
    /// Round trips to other hosts, and when they were measured.
    pub round_trips: (BTreeMap<IpAddr, Duration>, Option<Instant>),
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
    }
}

impl AppliedFilters {
    fn known(&self, id: u64) -> Option<&Known> {
        let present = self.networks.values().map(|applied| &applied.filters.known);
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
            ..party(&known.identity)
        };
        let member = seen.member.and_then(|id| self.known(id));
        let peer = Party {
            address: if seen.fault == Some(Fault::Malformed) {
                String::new()
            } else {
                seen.peer.to_string()
            },
            is_outside: known.network.border().is_outside(seen.peer.into()),
            ..member
                .map(|member| party(&member.identity))
                .unwrap_or_default()
        };
        let reason = match seen.fault {
            None => String::new(),
            Some(Fault::NoRule) if seen.is_incoming => {
                format!("no rule in {} of {}", policy::FROM, own.name())
            }
            Some(Fault::NoRule) => format!("no rule in {} of {}", policy::TO, own.name()),
            Some(Fault::Spoofed) => format!(
                "it sent as {}, with a foreign MAC, or as a router",
                seen.peer
            ),
            Some(Fault::Malformed) => "malformed, or neither IP nor ARP".into(),
        };
        let protocol = match seen.protocol {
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
            port: seen.port,
            verdict,
            reason,
            ..FlowKey::default()
        };
        Some(if seen.is_incoming {
            Flow {
                key: FlowKey {
                    from: peer,
                    to: own,
                    port: known.target(seen.protocol, seen.port),
                    seen_by: Side::Server,
                    ..key
                },
                totals: totals(seen.connections, seen.received_bytes, seen.sent_bytes),
            }
        } else {
            Flow {
                key: FlowKey {
                    from: own,
                    to: peer,
                    ..key
                },
                totals: totals(seen.connections, seen.sent_bytes, seen.received_bytes),
            }
        })
    }
}
