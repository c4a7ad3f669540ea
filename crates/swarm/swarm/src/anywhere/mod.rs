//! The control side of `pontoon swarm anywhere`, which puts traffic between nodes into a tunnel.
//!
//! | fact | stored in | written by |
//! |---|---|---|
//! | [`Switch`]: phase and ports | a label of the cluster | the command |
//! | [`Report`]: a node's public key and addresses | an engine label | the node, in its session |
//! | a node's number | an engine label | the leader |
//! | whether public addresses need the tunnel ([`encryption`]) | a label of the cluster | `swarm init`, and the command |
//! | why a node waits for the tunnel | an engine label | the leader |
//!
//! Clients cannot write engine labels, and the Engine API hides all of these labels. The leader
//! derives the [`Directory`] from them, and sends its differences in each node's session.

mod directory;
pub mod encryption;
pub(crate) mod numbers;
mod report;
pub(crate) mod rules;
mod switch;
#[cfg(test)]
mod tests;

pub(crate) use self::directory::Difference;
pub use self::directory::{Directory, MAX_PUBLIC, Member, RELAY_LABEL};
pub use self::rules::check_members;
pub use self::switch::DEFAULT_PORT;
pub use crate::labels::{Phase, Report, Switch};
