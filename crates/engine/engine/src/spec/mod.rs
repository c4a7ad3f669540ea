//! A container's configuration as the OCI runtime reads it (`config.json`, OCI runtime specification 1.0.2).
//!
//! [`generate`](generate::generate) is a pure function of a record and [`Facts`](facts::Facts) about the host, so that tests
//! can compare its result word for word.

mod allowed_calls;
pub(crate) mod capabilities;
pub(crate) mod cdi;
pub(crate) mod devices;
pub(crate) mod environment;
pub(crate) mod facts;
pub(crate) mod generate;
pub(crate) mod mounts;
pub(crate) mod namespaces;
mod profile;
pub(crate) mod resources;
pub(crate) mod seccomp;
pub(crate) mod security;
pub(crate) mod split_filter;
pub(crate) mod user;

#[cfg(test)]
mod tests;
