//! Calls to network and IPAM plugins when networks and endpoints are created and removed.

pub(crate) mod addresses;
pub(crate) mod endpoints;
pub(crate) mod lookup;
pub(crate) mod nodes;
pub(crate) mod pools;
