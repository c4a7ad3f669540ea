//! A client for image registries (OCI distribution API, which Docker calls "registry API v2").
//!
//! ```text
//!   engine ──► Registries ──► Repository ──► registry-1.docker.io, a mirror, localhost:5000 …
//!              (settings)     (one name at
//!                             one endpoint)
//! ```
//!
//! It transfers manifests and blobs, and knows nothing of layers on disk.
//!
//! Why not `oci-client`: it can neither resume a broken download, nor try mirrors in turn, nor report the progress of an
//! upload, and its errors lose the registry's code, from which Docker's messages are made. What is left without these is a
//! few requests on `reqwest`, which brings proxies and connection pools.

mod auth;
mod download;
mod endpoint;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod http;
mod manifest;
mod platform;
mod proxy;
mod repository;
mod search;
mod tokens;
mod upload;

pub use auth::Credentials;
pub use download::Download;
pub use endpoint::Settings;
pub use error::{Error, Result};
pub use manifest::{Descriptor, Fetched, Manifest, digest, is_digest};
pub use platform::Platform;
pub use proxy::Proxies;
pub use repository::{Access, Blob, Registries, Repository, Source};
pub use search::Found;
pub use upload::Upload;
