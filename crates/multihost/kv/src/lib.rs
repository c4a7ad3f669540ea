//! A key-value store that several hosts share: etcd, Consul or ZooKeeper behind one small trait.
//!
//! ```text
//!   "etcd://h1:2379,h2:2379/prefix" ──► Location ──► open ──► Arc<dyn Store>
//!
//!   Store   get · list · put · delete      writes can depend on what is there (compare-and-swap)
//!           lease(ttl) ──► Lease           renewed in the background; its keys go with it
//!           watch(directory) ──► Watch     the complete list, then changes, and the complete list again
//!                                          whenever some may have been missed
//! ```
//!
//! Keys are paths without a slash in front, like `nodes/a`, below the location's prefix. A key is never the directory of
//! another one: there is no `nodes/a/b` beside `nodes/a`.
//!
//! [`Memory`] is a store inside this process, for tests; it fails on request.
//!
//! # What it does not do
//!
//! It does not write several keys at once, and it does not keep what it has read: callers that need a copy keep one by
//! [`Watch`].
#![forbid(unsafe_code)]

mod consul;
mod error;
mod etcd;
mod etcd_v2;
mod http;
mod keys;
mod lease;
mod location;
mod memory;
mod options;
mod rollback;
mod store;
mod tls;
mod watch;
mod zookeeper;

use std::sync::Arc;

pub use error::{Error, Result};
pub use keys::{Entry, Expected};
pub use lease::Lease;
pub use location::{Kind, Location};
pub use memory::Memory;
pub use options::{Login, Options, Token};
pub use rollback::RollbackFilter;
pub use store::Store;
pub use tls::{Identity, Tls};
pub use watch::{Event, Watch};

/// Opens a store. Connects only when needed, so that a store that is down is no error here.
pub fn open(location: &Location, options: &Options) -> Result<Arc<dyn Store>> {
    if options.token.is_some() && location.kind != Kind::Consul {
        return Err(Error::Refused("kv.tokenfile is only for Consul".to_owned()));
    }
    Ok(match location.kind {
        Kind::Etcd => Arc::new(etcd::Etcd::new(location, options)?),
        Kind::EtcdV2 => Arc::new(etcd_v2::EtcdV2::new(location, options)?),
        Kind::Consul => Arc::new(consul::Consul::new(location, options)?),
        Kind::ZooKeeper => Arc::new(zookeeper::ZooKeeper::new(location, options)?),
    })
}
