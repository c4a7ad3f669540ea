//! Connects containers to networks. The networks themselves are managed by `cnm`.

mod attach;
mod connect;
mod explain;
mod inspect;
mod links;
pub(crate) mod reference;
mod sandbox;
