//! Knows which node holds which volume or folder, and finds a task's home by that. It does no I/O.
//!
//! ```text
//!              a task is assigned, or a deploy finds the data            `swarm move`
//!   unplaced ─────────────────────────────────────────────────► on a node ───────────► moving
//!            ◄─────────────────────────────────────────────────           ◄───────────
//!              its last writer has left it empty; `swarm release`          done, or given up
//! ```
//!
//! `choice` reads that state from the `record` of each node. `claims`, `move_steps` and `restore` change it in the leader's
//! transactions, and `release` and `search` for a user's command on any manager.

mod by_service;
mod choice;
mod claims;
mod image_volumes;
mod listing;
mod marks;
mod messages;
mod move_plan;
mod move_steps;
mod moving;
mod neighbours;
mod places;
mod record;
mod release;
mod restore;
mod search;
mod spec;
mod upkeep;
mod writers;

pub(crate) use self::choice::{Atlas, Home, slots_with_data};
pub use self::choice::{is_waiting, moving_to, used_copies, used_folders};
pub(crate) use self::claims::{note_reports, place, remember, settle_new_copies};
pub use self::image_volumes::{IMAGE_VOLUMES, node_of_slot, slot_key};
pub use self::listing::{Holding, needed_volumes, volumes};
pub(crate) use self::marks::expect_volumes;
pub use self::marks::{Marks, expected_volumes};
pub(crate) use self::messages::waiting_text;
pub use self::messages::{check_replicas, moved_from, remark, warnings};
pub use self::move_plan::{Plan, moved_claims, plan};
pub use self::moving::{LEASE, MOVE, Move, Phase};
pub(crate) use self::neighbours::neighbour;
pub use self::places::{
    Mounted, Place, is_shared_file_system, is_system_folder, is_without_data, mounted,
};
pub(crate) use self::places::{has_data, writes_data};
pub use self::record::{Change, node_name, writer};
pub use self::release::{check_release, release};
pub use self::restore::MAX_CLAIMS;
pub(crate) use self::restore::{await_nodes, awaited_node, has_news, note_claims};
pub use self::search::{Finding, Findings, NodeFindings, adopt, sought_places, unasked_nodes};
pub use self::spec::{LABEL, WRITERS, has_opted_out};
pub(crate) use self::upkeep::{Upkeep, is_about_homes};
pub(crate) use self::writers::{is_being_removed, is_single_writer, open_in, precedes};
