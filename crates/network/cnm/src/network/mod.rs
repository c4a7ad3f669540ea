//! Operations on networks: checks of what the user asks for, subnets, and what `docker network ls` and `inspect` show.

pub(crate) mod default_bridge;
pub(crate) mod filter;
pub(crate) mod gateway_bridge;
pub(crate) mod held_subnets;
pub(crate) mod host_subnets;
pub(crate) mod inspect;
pub(crate) mod install;
pub(crate) mod ipam_check;
pub(crate) mod settings;
pub(crate) mod shared;
pub(crate) mod subnets;
