//! This host's state in memory, and queries that need no I/O.
//!
//! [`State`] is defined in `contents.rs`; the queries are its methods, in modules by subject.

mod addresses;
mod contents;
mod drivers;
mod filter_changes;
mod gateway;
mod ingress_ports;
mod legacy_links;
mod lookup;
mod name_rules;
pub(crate) mod names;
mod networks;
mod peers;
mod policies;
mod pools;
mod publish_paths;
mod remote_endpoints;
mod routed_clients;
mod sandboxes;
mod service_tracker;
mod services;

pub(crate) use contents::State;
pub(crate) use drivers::{Drivers, driver_not_found};
pub(crate) use ingress_ports::{IngressPorts, PortRange};
pub(crate) use legacy_links::parse_links;
pub(crate) use lookup::unresolved;
pub(crate) use names::dns_names;
#[cfg(test)]
pub(crate) use networks::NetworkEntry;
pub(crate) use networks::{FilterChanges, Networks};
pub(crate) use policies::{Description, outside_policy, party, policy_of};
pub(crate) use pools::choose_gateways;
pub(crate) use service_tracker::{DesiredRows, OutOfDate, ServiceChanges, ServiceKey};
pub(crate) use services::LocalTasks;
