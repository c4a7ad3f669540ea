//! What a manager does on the engines of the swarm's nodes.

mod client;
mod index;
mod messages;
mod volumes;

pub use self::client::{
    Answers, CLIENT, LISTING_TIMEOUT, LONG_WAIT, NodeClient, read_json, silence,
};
pub use self::index::{keep_index, note_change};
pub use self::messages::{filters_parameter, inventory_target, lines, post_json};
pub use self::volumes::{create_volume, move_new_volume};
