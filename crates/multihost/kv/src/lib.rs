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
mod entry;
mod error;
mod etcd;
mod etcd_v2;
mod http;
mod keys;
mod lease;
mod location;
mod memory;
mod open;
mod options;
mod store;
mod tls;
mod watch;
mod zookeeper;

pub use entry::{Entry, Expected};
pub use error::{Error, Result};
pub use lease::Lease;
pub use location::{Kind, Location};
pub use memory::Memory;
pub use open::open;
pub use options::{Login, Options};
pub use store::Store;
pub use tls::{Identity, Tls};
pub use watch::{Event, Watch};
