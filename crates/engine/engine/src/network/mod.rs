//! Connects containers to networks. The networks themselves are managed by `cnm`.

mod attach;
mod connect;
mod explain;
mod inspect;
mod legacy_links;
mod policies;
pub(crate) mod reference;
mod sandbox;
