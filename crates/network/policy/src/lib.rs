//! Policies: who may connect to an endpoint, and where it may connect to.
//!
//! ```text
//!   labels ──► Policy ── from, to ──► Rules ── compile ──► rules for the policy filter
//!      │                                └───── decide ───► the rule that allows a connection
//!      └─────► Identity, which rules are about
//! ```
//!
//! `docs/policies.md` has the syntax. This crate does no I/O, and does not know which endpoints exist: `cnm` does.
#![forbid(unsafe_code)]

mod compile;
mod domain;
mod groups;
mod identity;
mod inventory;
mod keys;
mod labels;
mod mistakes;
mod name_rules;
mod rules;
mod service_name;

pub use compile::Border;
pub use domain::patterns_of;
pub use groups::{Group, Task};
pub use identity::{
    COMPOSE_SERVICE, STACK_NAMES, group, host_endpoint, host_of, id, identity, name_container,
    stack,
};
pub use inventory::{Inventory, ListedNetwork, Subject};
pub use keys::{FROM, MODE, TO};
pub use labels::{Labels, Policy, has_policy};
pub use mistakes::{
    enforces_nothing, has_rules, label_mistakes, network_mistakes, refuse, short_name_warnings,
};
pub use rules::{Peer, Rule, Rules};
pub use service_name::{name_service, stack_by_aliases};
