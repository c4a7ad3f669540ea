//! Network and IPAM plugins: their interface, and the calls to them when networks and endpoints are
//! created and removed.
//!
//! The controller takes the same steps for every network. Each function here does nothing for a
//! network that has no plugin.

mod addresses;
mod endpoints;
mod lookup;
mod networks;
mod nodes;
mod postponed;
mod replay;

pub use crate::plugin_interface::{
    AddressRequest, Answer, Assigned, GivenPool, IpamPlugin, NetworkPlugin, Node, Plugins,
    PoolRequest, Purpose,
};
pub(crate) use addresses::{release_addresses, release_difference, request_addresses};
pub(crate) use endpoints::{
    announce_leave, change_gateway, has_new_endpoints, join_new, leave_removed,
    needs_gateway_bridge, remove_unfinished,
};
pub(crate) use lookup::find_driver;
pub(crate) use networks::{
    create_network, delete_network, release_pools, request_pools, skips_gateway,
};
pub(crate) use nodes::follow_nodes;
pub(crate) use postponed::{call_or_postpone, make_postponed_calls};
pub(crate) use replay::follow_restarts;
