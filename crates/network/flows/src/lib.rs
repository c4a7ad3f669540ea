//! Flows: who has talked to whom.
//!
//! ```text
//!   policy filters, resolvers ──► Recorder ──► one node's Traffic ── merge ──► a swarm's ── suggest ──► labels of a policy
//!                                     └──────► totals between services, for Prometheus
//! ```
//!
//! This crate does no I/O. `cnm` reads the kernel's counters and names their addresses; `swarm-node` asks the other nodes.
#![forbid(unsafe_code)]

mod eviction;
mod history;
mod merge;
mod notes;
mod recorder;
mod remote_tasks;
mod strays;
mod suggest;
mod totals;

pub use merge::merge;
pub use recorder::{LOOKUP, Pair, Recorder, TABLE_FULL};
pub use strays::{NO_CONNECTION, UNKNOWN_PEER};
pub use suggest::{Kind, Label, Suggestion, observer, suggest};
pub use totals::is_refused;

#[cfg(test)]
mod testing {
    use engine_types::traffic::{Flow, FlowKey, Party, Side, Totals};

    /// A task of the stack `shop`, or an address outside.
    pub fn party(name: &str) -> Party {
        if name.contains('.') {
            return Party {
                address: name.into(),
                is_outside: true,
                ..Party::default()
            };
        }
        Party {
            service: format!("shop_{name}"),
            stack: "shop".into(),
            container: format!("shop_{name}.1"),
            address: format!("at {name}"),
            ..Party::default()
        }
    }

    pub fn to_domain(from: &str, domain: &str, address: &str) -> Flow {
        let mut flow = flow(from, address, 443, 0);
        flow.key.to.domain = domain.into();
        flow
    }

    pub fn flow(from: &str, to: &str, port: u16, last_seen: u64) -> Flow {
        Flow {
            key: FlowKey {
                from: party(from),
                to: party(to),
                protocol: "tcp".into(),
                port,
                seen_by: Side::Server,
                ..FlowKey::default()
            },
            totals: Totals {
                connections: 1,
                answered: 1,
                sent_bytes: 10,
                received_bytes: 20,
                first_seen: last_seen,
                last_seen,
                ..Totals::default()
            },
        }
    }
}
