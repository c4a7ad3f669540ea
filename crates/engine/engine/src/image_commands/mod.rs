//! The engine's methods for `docker image`, `pull`, `push`, `save` and `load`. `image` keeps the images.

mod blobs;
pub(crate) mod manage;
pub(crate) mod pin;
pub(crate) mod pull;
pub(crate) mod push;
mod remote;
pub(crate) mod transfer;
