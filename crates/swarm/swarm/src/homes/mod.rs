//! Knows which node holds which volume or folder, and finds a task's home by that. It does no I/O.
//!
//! ```text
//!   a task's mounts ─► places ─┬─► the copies in the nodes' records ─► home ─► scheduler
//!                              └─► the leader adds the task's node to them, once the task has started
//! ```

mod by_service;
mod choice;
mod commands;
mod expected;
mod messages;
mod places;
mod record;
mod spec;
mod tie;
mod upkeep;

pub(crate) use self::choice::{home, outlasts_outage, slots_with_data};
pub use self::choice::{is_waiting, services_at_risk, used_copies, used_folders};
pub use self::commands::{Change, adopt, release, sought_volumes, volumes};
pub(crate) use self::expected::expect_volumes;
pub use self::expected::expected_volumes;
pub use self::messages::{moved_from, remark, warnings};
pub(crate) use self::messages::{note_move, waiting_text};
pub use self::places::is_without_data;
pub(crate) use self::places::{may_have_home, share_data, writes_data};
pub use self::record::node_name;
pub use self::spec::LABEL;
pub use self::tie::{DEFAULTS, stays_by_default};
pub(crate) use self::tie::{Tie, stays};
pub(crate) use self::upkeep::{Upkeep, is_about_homes, remember};
