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
mod identity;
mod labels;
mod rules;

pub use compile::Border;
pub use identity::{group, id, identity};
pub use labels::{FROM, Labels, MODE, Policy, TO, has_policy};
pub use rules::{Peer, Rule, Rules};
