//! Plain data about containers, as the store keeps it. Nothing here knows the rest of the engine.

pub(crate) mod legacy_link;
pub(crate) mod mount;
pub(crate) mod record;
