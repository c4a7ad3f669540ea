//! Carries images that no registry has from managers to nodes. `api/image_pins/` decides which
//! images these are.

mod fetch;
mod replicate;
mod serve;

pub use self::fetch::{Fetcher, Transfer, Workers};
pub use self::replicate::replicate;
pub use self::serve::ServedImages;
