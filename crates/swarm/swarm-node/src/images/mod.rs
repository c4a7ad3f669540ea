//! Carries images that no registry has from managers to nodes. `api/image_pins/` decides which
//! images these are.

mod cleanup;
mod fetch;
mod replicate;
mod serve;

pub use self::cleanup::{Needed, remove_unused};
pub use self::fetch::{Fetcher, Transfer, Workers};
pub use self::replicate::replicate;
pub use self::serve::ServedImages;
