//! Makes a stock `buildkitd` look like the BuildKit inside dockerd.
//!
//! ```text
//!  buildx ── /grpc ─────► control ── all calls; Solve is rewritten ──► buildkitd
//!         ◄─ /session ─── session ◄─ files, secrets, passwords ───────┘   │
//!                            └─► content ◄─ base images, the result ──────┘
//!  POST /build?version=2 ─► request
//! ```
//!
//! dockerd's BuildKit shares the engine's images. A stock one reaches them through the session,
//! which is the connection on which BuildKit calls its client:
//!
//! * **`FROM`**: a source policy turns the names of the engine's images into `oci-layout://`
//!   sources, which BuildKit reads from a content store of the session.
//! * **The result**: the exporter `moby`, which only dockerd has, becomes `docker`, which writes to
//!   another. Only layers that the engine lacks are copied.
//!
//! It does not start `buildkitd`, and knows nothing of layers on disk.

#![forbid(unsafe_code)]

mod content;
mod control;
mod daemon;
mod grpc;
mod images;
mod messages;
mod request;
mod session;
mod solve;
#[cfg(test)]
mod tests;

pub use control::serve_control;
pub use daemon::Daemon;
pub use images::{Chunks, Engine, Image, Images};
pub use request::Request;
pub use session::serve_session;
