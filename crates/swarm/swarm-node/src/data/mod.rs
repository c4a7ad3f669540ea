//! The data that tasks keep on this node: what it is, whose it is, and its way to another node. `swarm::homes` is the managers' side.

mod blocking;
mod ledger;
mod storage;
mod transfer;

pub use self::ledger::{Claim, ImageVolume, Ledger};
pub use self::storage::{
    Storage, check_inside, examine, identity, is_on_share, is_vacant, locate, locate_by_options,
    within_deadline,
};
pub use self::transfer::{
    Parcel, Pass, Receipt, TASK_LABEL, check_closed, not_movable, receive, send,
};
