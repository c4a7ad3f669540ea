use std::sync::Arc;

use arc_swap::ArcSwap;
use dns::{Resolver, View};

/// The resolver of a sandbox. Dropping it stops it.
pub(crate) struct RunningResolver {
    pub _resolver: Resolver,
    /// What it answers from. Replaced when the sandbox's networks change.
    pub view: Arc<ArcSwap<View>>,
    /// The ports that it listens on in the sandbox.
    pub udp_port: u16,
    pub tcp_port: u16,
}
