//! The DNS resolver that containers reach at 127.0.0.11: answers for names in their networks, forwards the rest.
//!
//! ```text
//!            sandbox                         │        resolver process
//!  client ──► 127.0.0.11:53 ─(redirect)─► UDP/TCP sockets ──► answer(query, View) ──► known name: answered here
//!                                            │                     │
//!                                            │                     └─ unknown ──► Cache ──► Forwarder ──► upstreams
//! ```
//!
//! * [`answer()`] answers for the names in a [`View`]. It is a pure function.
//! * [`Cache`] keeps replies of upstreams. It belongs to one list of servers, asked from one namespace.
//! * A [`Gate`] can refuse an outside name, and sees each answer before the client does.
//! * `Forwarder` and `Attempts` decide which upstream is asked when. They use neither sockets nor a clock.
//! * [`Resolver`] owns the sockets: one task per sandbox, without buffers while idle. It reads the name tables without
//!   locks.
//!
//! Differences from Docker (libnetwork/resolver.go):
//!
//! * Queries for known names never leave the host, whatever record type they ask for.
//! * The TTL is [`TTL`] instead of 600 s.
//! * Upstreams get the time that glibc gives them, instead of 4 s, and a lost query is repeated.
//! * The names of a container's own stack or Compose project come first.
//! * With too many queries at once, the busiest client loses its oldest ones. Docker refuses new queries of all clients.
//! * Equal questions are forwarded only once, so that a loop between this resolver and an upstream ends.
//! * Replies of the first upstream are cached, including negative ones (RFC 2308).
//!
//! This crate does not validate DNSSEC, and it does not decide which names exist: `cnm` does.
//!
//! `resolver-process` opens the sockets in each container's namespace. `cnm` redirects 127.0.0.11:53 to them with
//! nftables rules (its `desired/resolver.rs`).
#![forbid(unsafe_code)]

mod answer;
mod attempts;
mod batch;
mod cache;
mod failures;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gate;
mod resolver;
mod scratch;
mod stats;
mod tcp;
mod upstream;
mod upstream_socket;
mod view;
mod wire;
mod zone;

pub use answer::{Outcome, TTL, Transport, answer};
pub use cache::{Cache, Caches};
pub use failures::{Cause, FailedLookup, Failures, PROBE_ID, take_failures};
pub use gate::{Gate, Permission};
pub use resolver::Resolver;
pub use stats::{Stats, stats};
pub use upstream::{Dial, Interface, Upstream, connect};
pub use view::{
    DockersNames, NetworkView, SUFFIX, SYSTEMD_STUB, View, fallback_name, local_name, project_name,
};
pub use wire::{Resolution, srv_domain};
pub use zone::{Listing, SharedZone, Zone};
