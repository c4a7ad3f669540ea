//! The data that hosts exchange about the containers on their shared networks.
//!
//! ```text
//!   this host                                                        other hosts
//!   LocalEndpoints ── announce ──►  PeerExchange  ── gossip, a store, a mesh … ──►
//!          News    ◄── next ──────                ◄───────────────────────────────
//!           │
//!           ├─ RemoteEndpoint  where a container is: its host and MAC address ──► PeerTable
//!           ├─ Identity        what policies know of it
//!           └─ NameRecord      what it is called, and which service it is a task of
//! ```
//!
//! [`PeerExchange`] is the trait for the protocol that carries this data; `peer-gossip` and `kv-networks`
//! implement it. The types here do not depend on the protocol.
//!
//! This crate does no I/O, and does not decide what follows from the news: `cnm` does.
#![forbid(unsafe_code)]

mod exchange;
mod identity;
mod local;
mod name;
mod remote_endpoint;
mod service;
mod table;

pub use exchange::{News, PeerExchange};
pub use identity::{Identity, Protection};
pub use local::{LocalEndpoint, LocalEndpoints};
pub use name::NameRecord;
pub use remote_endpoint::{RemoteEndpoint, RemoteHost, mac_text};
pub use service::{Balance, Prefer, ProxyHeader, ServiceBinding, ServicePort};
pub use table::PeerTable;
