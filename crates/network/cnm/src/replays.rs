//! Remembers what each run of an IPAM plugin has been told. `plugin/replay.rs` tells it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use parking_lot::Mutex;

use crate::locks::PerId;

#[derive(Default)]
pub(crate) struct Replays {
    /// By the network's id.
    pub told: Arc<Mutex<BTreeMap<String, Told>>>,
    /// By the plugin's full name. Held during a replay, so that the plugin gives out nothing meanwhile.
    pub locks: PerId<tokio::sync::Mutex<()>>,
}

/// The result of one network's replay.
#[derive(Clone, Default)]
pub(crate) struct Told {
    pub activation: u64,
    /// The ids that this run of the plugin has given to the pools. They replace the stored ones.
    pub pool_ids: BTreeMap<IpNet, String>,
    /// The pools that the plugin has refused, because it still has them or because it was out of order.
    pub refused: BTreeSet<IpNet>,
}
