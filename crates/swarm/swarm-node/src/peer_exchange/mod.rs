//! The gossip agent by which this node exchanges peers and names with others of the swarm.

mod bootstrap;

use std::sync::Arc;

use peer_gossip::PeerGossip;
use tokio::sync::Mutex;

pub use bootstrap::{Contacts, in_order_of_use, key_ring, managers_at};

/// The gossip agent while this node is in a swarm; shared by those who start, use and stop it.
pub type GossipSlot = Arc<Mutex<Option<PeerGossip>>>;
