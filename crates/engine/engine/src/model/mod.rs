//! Plain data about containers and images, as the store keeps it. Nothing here knows the rest of the engine.

pub(crate) mod image;
pub(crate) mod legacy_link;
pub(crate) mod log_drivers;
pub(crate) mod log_options;
pub(crate) mod mount;
pub(crate) mod record;
