//! nftables over netlink: changes tables in transactions and reads them back.
//!
//! `plan` decides which messages a transaction needs, `messages` builds them, and `expressions` translates the statements of
//! a rule. `read` parses what the kernel has, and `diff` compares that with the desired rows. `inspection` looks at the
//! rules of others, for the fast path.
//!
//! Sources: the kernel's `nf_tables.h`, and the messages that `nft` sends.

pub mod cache;
pub mod diff;
mod expressions;
mod fields;
mod foreign_rules;
pub mod forward_filters;
pub mod input_filters;
pub mod input_firewall;
pub mod inspection;
pub mod messages;
pub mod owned;
pub mod plan;
pub mod probe;
pub mod read;
mod set_notes;
pub mod trace;
mod values;
