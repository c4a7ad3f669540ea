//! IP address management: finds free subnets for networks and free addresses in them.
//!
//! ```text
//!   DefaultPool 172.24.0.0/14, size 16          Addresses 172.25.0.0/16, range 172.25.8.0/24
//!   ┌────────┬────────┬────────┬────────┐       ┌─┬──────────┬───────────┬─────────────┬─┐
//!   │ 24 used│ 25 free│ 26 host│ 27 free│       │N│   claim  │ take here │    claim    │B│
//!   └────────┴────────┴────────┴────────┘       └─┴──────────┴───────────┴─────────────┴─┘
//!              ▲ take_default                     N network, B broadcast: reserved
//! ```
//!
//! Memory use depends on what is allocated, not on the size of a pool, so that a `/8` or an IPv6 `/64` costs nothing:
//! allocated addresses are kept as ranges.
//!
//! [`plan_network`] chooses the subnets, gateways and VNIs of a network that several hosts share.
//!
//! This crate only keeps state in memory: its users store allocations and claim them again after a restart. It also does not
//! look at the host's routes.
#![forbid(unsafe_code)]

mod addresses;
mod error;
mod plan;
mod pools;
mod range_set;
pub mod vxlan;

pub use addresses::Addresses;
pub use error::Error;
pub use plan::{Plan, PlannedSubnet, Policy, Request, SubnetRequest, Taken, plan_network};
pub use pools::{DefaultPool, Pools, overlap};
