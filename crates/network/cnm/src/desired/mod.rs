//! The rows that the kernel should have, as functions of the state. Each row belongs to an owner, such as `endpoint/<id>`.

mod attached;
mod decisions;
mod ended_connections;
mod filter_members;
mod guards;
mod ingress;
mod interface;
mod legacy_links;
mod network_filters;
mod peers;
mod policy_filter;
mod relayed_ports;
mod resolver;
mod route;
mod rows;
mod sandbox;
mod services;

pub(crate) use decisions::decisions;
pub(crate) use ended_connections::ended_connections;
pub(crate) use legacy_links::{LINKS_OWNER, link_rows};
pub(crate) use network_filters::NetworkFilters;
pub(crate) use peers::{changed_peer_rows, peer_rows};
pub(crate) use policy_filter::Known;
pub(crate) use relayed_ports::relayed_ports;
pub use resolver::redirect_rows;
pub(crate) use route::route;
pub use rows::move_to_table;
pub(crate) use rows::{Rows, difference, network_owner, network_rows};
pub(crate) use sandbox::sandbox_rows;
pub(crate) use services::ChangedServices;
